"""The streamed replies of a job's address. Their items are those of `durable.workflows.handles.streams`.

Each request to the ledger returns within a heartbeat, so an empty item follows each one that has brought no news.
"""

from collections.abc import AsyncGenerator
from itertools import batched
from typing import Any

from ringcast.errors import WrongArguments

from ...actors.run_handle import AT_ONCE, WITH_STATUS
from ..activation.messages.envelope import Envelope
from ..codec.deferred_imports import with_imports_in_thread
from ..durable.workflows.handles.streams import BATCH_EVENTS
from ..durable.workflows.history.event_log import Follower, read_page
from .found_job import FoundJob, JobFinder
from .ledger.keys import events_key
from .ledger.records import ENDED

PAGES_AT_ONCE = 32


def _arguments(request: Envelope) -> tuple[object, object, object]:
    """Return the job's id, the position for ``follow``, and an option."""
    id, after, option, *_ = (*request.args, None, None, None)
    return id, after, option


async def result_items(finder: JobFinder, request: Envelope) -> AsyncGenerator[list[Any]]:
    """Yield heartbeats while a job goes on, and then ``[result]``, or raise its exception."""
    id, _, option = _arguments(request)
    job = await finder.require(id)
    if option == AT_ONCE and job.status not in ENDED:
        yield []
    while job.status not in ENDED:
        job = await _next_state(finder, job, hears=True)
        if job.status not in ENDED:
            yield []
    yield [await finder.result_of(job)]


async def outcome_items(finder: JobFinder, request: Envelope) -> AsyncGenerator[list[Any]]:
    """Yield ``[status, value]``, or yield ``[status]`` and raise the job's exception."""
    job = await finder.find(_arguments(request)[0])
    if job is None or job.status not in ENDED:
        yield [None if job is None else job.status, None]
        return
    result, error = await finder.outcome_of(job)
    if error is None:
        yield [job.status, result]
    else:
        yield [job.status]
        raise error


async def follow_items(finder: JobFinder, request: Envelope) -> AsyncGenerator[Any]:
    """Yield lists of the events that a follower has not seen, until the job has ended."""
    id, after, option = _arguments(request)
    job = await finder.require(id)
    try:
        follower = Follower(job.record.unique_id or job.record.id, after)
    except ValueError as error:
        what = f"the job {finder.cell.name}: follow(after={after!r:.100}): {error}"
        raise finder.cell.error(WrongArguments, request.message, what) from None

    pages = 0
    while True:
        yield []
        while pages < job.record.pages:
            keys = [
                events_key(job.record.id, page) for page in range(pages, min(pages + PAGES_AT_ONCE, job.record.pages))
            ]
            found = await finder.store.find_items(finder.items.row, keys)
            if len(found) < len(keys):
                raise finder.unknown()
            pages += len(keys)
            events = follower.read([event for key in keys for event in read_page(found[key])])
            for batch in batched(events, BATCH_EVENTS, strict=False):
                yield [[position, step, item is None, await _decoded(finder, item)] for position, step, item in batch]
        if job.status in ENDED:
            yield job.status if option == WITH_STATUS else None
            return
        job = await _next_state(finder, job, pages=pages)


async def _decoded(finder: JobFinder, item: bytes | None) -> object:
    if item is None:
        return None
    return await with_imports_in_thread(lambda: finder.codec.unpack_stored(item, value_at=0)[0])


async def _next_state(finder: JobFinder, job: FoundJob, *, pages: int | None = None, hears: bool = False) -> FoundJob:
    later = await finder.watch(job, pages=pages, hears=hears)
    if later is None:
        raise finder.unknown()
    return later

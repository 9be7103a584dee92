"""Moves a run into the archive, in the write that ends it."""

import math
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from ..history.archive import ArchivedRun
from ..history.event_log import PAGE_BYTES
from ..history.format import encode, encode_record
from ..history.keys import CALL, OUTCOME, STEPS, archive_item
from ..history.records import StepRecord, StoredRun
from .run import WorkflowRun
from .run_table import RunTable

WHOLE_BYTES_MAX = 32 << 20
"""The most bytes of arguments and results that are archived with a run. Without them it cannot be retried."""


class RunOutcome(NamedTuple):
    """How a run has ended, in the form in which that is stored.

    Attributes:
        status: ``done``, ``failed`` or ``cancelled``.
        value: The encoded result, or an exception in its wire form. A run that is done has an exception here if its
            result cannot be stored.
        error: If the handler has raised, the exception as text.
        stored: The run as it was read back from the store, if its arguments and results are to be archived too.
    """

    status: str
    value: bytes | list[Any]
    error: str | None = None
    stored: StoredRun | None = None


def stage_archive(
    table: RunTable, run: WorkflowRun, outcome: RunOutcome, now: float, seconds: float, result_stamp: int
) -> None:
    """Archive a run for some `seconds` from the Unix time `now`, in the open transaction. `stage_end` must follow.

    The archive keeps an ended run for its handles and for operators, as items in the actor's row. A run is archived
    *whole*, with its arguments and the results of its steps, only if those were read back and are not too large. Only
    then can an operator retry it. `RunTable.stage_end` is what removes the live run.
    """
    header = table.header(run)
    assert header is not None, "the run has not been ended yet"

    # The records in memory have lost their results, so those come from the store.
    results: dict[str, bytes | None] = {}
    if outcome.stored is not None:
        results = {record.name: record.outcome for record in outcome.stored.records.values() if record.has_result}
    size = run.call_bytes + sum(len(result or b"") for result in results.values())
    is_whole = outcome.stored is not None and size <= WHOLE_BYTES_MAX
    if not is_whole:
        results = {}
    records = [record.done(results.get(record.name)) if record.has_result else record for record in table.records(run)]

    archived = ArchivedRun(
        id=run.id,
        header=header._replace(error=outcome.error, failure=None),
        metadata=table.metadata(run)._replace(entry=""),
        status=outcome.status,
        ended=now,
        expires=math.ceil(now + seconds),
        is_whole=is_whole,
        result_stamp=result_stamp,
    )
    items = {archive_item(run.id): archived.value, archive_item(run.id, OUTCOME): encode(outcome.value)}
    for number, page in enumerate(_pages(records)):
        items[archive_item(run.id, STEPS, number)] = page
    if outcome.stored is not None and is_whole:
        items[archive_item(run.id, CALL)] = outcome.stored.call
    for key in archived.key_items:  # these lead from an idempotency key to the run
        items[key] = run.id.encode()
    table.stage_archive_changes(items, dict.fromkeys(archived.entries, True))


def _pages(records: Iterable[StepRecord]) -> Iterator[bytes]:
    """Encode records in pages of about `PAGE_BYTES` each."""
    page: list[bytes] = []
    size = 0
    for record in records:
        encoded = encode_record(record)
        page.append(encoded)
        size += len(encoded)
        if size >= PAGE_BYTES:
            yield encode(page)
            page = []
            size = 0
    if page:
        yield encode(page)

"""Enqueues follow-ups for a function that only nodes of 0.12 host, and that has no ledger therefore. Until 0.14."""

import asyncio
from collections.abc import Sequence
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ....actors.job_target import JOB_HANDLER
from ....actors.run_operations import operation_name
from ....actors.verbs import using
from ...activation.turns.carry import MARK
from ..ledger.records import NewJob
from .row_transfer import all_ended

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...codec.codec import Codec


async def enqueue_on_old_hosts(host: Host, codec: Codec, class_name: str, jobs: Sequence[Sequence[Any]]) -> None:
    """Start some `NewJob`s as ``enqueue`` does. Each has its id as its key, so that a repetition is harmless."""

    async def start(new: NewJob) -> None:
        args, kwargs, _ = codec.unpack_stored(new.call)
        ref = using(host.classes.ref_by_name(class_name, new.id, None), idempotency_key=new.id)
        await getattr(ref, operation_name(JOB_HANDLER, "start"))(*args, **kwargs)

    def context_of(new: NewJob) -> Context:
        carry = host.router.carry
        return Context() if carry is None else carry.context_with((new.trace or "").partition(MARK)[2])

    new_jobs = [NewJob(*parts) for parts in jobs]
    await all_ended([asyncio.create_task(start(new), context=context_of(new)) for new in new_jobs])

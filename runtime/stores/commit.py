"""Retry a write until its outcome is known."""

import asyncio
from collections.abc import Awaitable

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, StaleActivation, StoreError, VersionConflict

from .interfaces import Outcome, Store, Write, Written

_FIRST_PAUSE = 0.02
_LONGEST_PAUSE = 0.5


async def commit(store: Store, write: Write, patience: float, first: Awaitable[Written] | None = None) -> None:
    """Write a row, and return once the write is known to be committed.

    The activation must not start another write meanwhile.

    Args:
        store: The store to write to.
        write: The write, with a fresh `op_id`.
        patience: Seconds to keep retrying while the outcome is unknown.
        first: The result of the first attempt, if the caller has already started it.

    Raises:
        StaleActivation: A newer activation has claimed the row, and nothing was written.
        VersionConflict: The row changed while the outcome was unknown, so the write may have committed first
            (MAYBE_EXECUTED).
        StoreError: Nothing was written (NOT_SENT), or the outcome is still unknown (MAYBE_EXECUTED).
    """
    written = await (store.write(write) if first is None else first)
    if written.outcome is Outcome.COMMITTED:
        return
    if written.outcome is Outcome.FENCED:
        raise StaleActivation(
            f"a newer activation has claimed {write.id}, so version {write.ver + 1} was not written by this one",
            certainty=NOT_SENT,
        )
    why = written.why
    end = monotonic() + patience
    pauses = delays(_FIRST_PAUSE, _LONGEST_PAUSE)
    while (left := end - monotonic()) > 0:
        await asyncio.sleep(min(next(pauses), left))
        try:
            written = await store.write(write)
        except StoreError as error:  # this attempt failed, but an earlier one may have committed
            why = str(error.args[0])
            continue
        if written.outcome is Outcome.COMMITTED:
            return
        if written.outcome is Outcome.FENCED:
            raise VersionConflict(
                f"{write.id} was claimed by a newer activation while it was unknown whether version {write.ver + 1} "
                f"had been written ({why}): check the actor's state before you retry",
                certainty=MAYBE_EXECUTED,
            )
        why = written.why
    raise StoreError(
        f"{store.name} has not said for {patience:.1f} s whether version {write.ver + 1} of {write.id} was written, "
        f"and it may still be: {why}. Check the actor's state before you retry, or use an idempotency key",
        certainty=MAYBE_EXECUTED,
    )

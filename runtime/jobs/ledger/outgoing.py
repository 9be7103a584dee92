"""What a ledger owes to others: follow-ups for other ledgers, and wake-ups for the workflows that wait for a job.

Each is an item in the write that ends its job, and is deleted once it has arrived. The receivers ignore a repetition.
Each *target* is served by itself, so a function that no node hosts delays only its own jobs.
"""

import asyncio
import hashlib
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from ringcast._timing.delays import delays
from ringcast.errors import RingcastError

from ...durable.rows.row_names import actor_of_row
from ...durable.turn.step_receipts import StepAsk
from .head import LedgerHead, add_count
from .items import LedgerItems
from .keys import just_before
from .records import NewJob, decode, encode

if TYPE_CHECKING:
    from ..service import JobService

BATCH = 64
"""The most items in one delivery."""

FIRST_BATCH = 4
"""The most items that are read for a target while their sizes are unknown."""

BATCH_BYTES = 1 << 20
"""The bytes after which a delivery takes no further item."""

FAILURES_PER_WARNING = 12

FUNCTION = "job "
"""Begins a target that is a function, before its stored name."""

_WORKFLOWS = "workflow "


def outgoing_prefix(target: str) -> str:
    """Return how the keys of a target's items begin."""
    return f"o{hashlib.blake2b(target.encode(errors='surrogatepass'), digest_size=8).hexdigest()}/"


def stage_follow_up(items: LedgerItems, head: LedgerHead, now: float, function: str, new: NewJob) -> None:
    """Add a job for the function with this stored name to the write."""
    key = _new_key(head, now, FUNCTION + function)
    items.changes[key] = encode(tuple(new._replace(source=(items.row, key))))


def stage_wakeup(items: LedgerItems, head: LedgerHead, now: float, row: str, item: str) -> None:
    """Add a wake-up for the step whose record is the `item` of a `row` to the write."""
    class_name, _ = actor_of_row(row) or ("", "")
    items.changes[_new_key(head, now, _WORKFLOWS + class_name)] = encode((row, item))


def _new_key(head: LedgerHead, now: float, target: str) -> str:
    add_count(head.outgoing, target, 1)
    return f"{outgoing_prefix(target)}{head.new_stamps(now):014x}"


class OutgoingDeliveries:
    """The tasks that deliver one ledger's items."""

    def __init__(
        self,
        service: JobService,
        function: str,
        items: LedgerItems,
        head: LedgerHead,
        in_next_write: Callable[[Callable[[], None]], Awaitable[object]],
    ) -> None:
        """`in_next_write` has the ledger call something that stages changes, and waits for the save."""
        self._service = service
        self._function = function
        self._items = items
        self._head = head
        self._in_next_write = in_next_write
        self._tasks: set[asyncio.Task[None]] = set()
        self._served: set[str] = set()
        """The targets that have a batch under way, until its deletion is staged."""
        self._batch_sizes: dict[str, int] = {}
        """How many of each target's items fit into a delivery, to judge by the last one."""
        self._delivered: dict[str, str] = {}
        """The last key that each target has got. Reads begin there, behind the deleted items."""
        self.is_stuck = False
        """Whether the latest delivery has failed."""

    def start(self) -> None:
        """After a write, serve each target that has items and is not being served."""
        for target, saved in self._head.outgoing.items():
            if target not in self._served:
                self._served.add(target)
                task = self._service.host.background(self._deliver_batch(target, saved))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    def close(self) -> None:
        """Leave the rest to the ledger's next owner."""
        for task in self._tasks:
            task.cancel()

    async def _deliver_batch(self, target: str, saved: int) -> None:
        host = self._service.host
        for failures, pause in enumerate(delays(0.05, 5.0, host.rng), 1):
            try:
                keys = await self._deliver(target, saved)
                await self._in_next_write(partial(self._delete, target, keys))
            except RingcastError as error:
                self.is_stuck = True
                if failures % FAILURES_PER_WARNING == 0:
                    what = "the jobs that a job has enqueued cannot be delivered yet"
                    host.log.warning(what, job=self._function, target=target.removeprefix(FUNCTION), error=str(error))
                await host.wait_for_view(pause)
            else:
                self.is_stuck = False
                return

    async def _deliver(self, target: str, saved: int) -> list[str]:
        """Deliver the first of a target's `saved` items, and return their keys."""
        prefix = outgoing_prefix(target)
        after = self._delivered.get(target, just_before(prefix))
        most = min(saved, self._batch_sizes.get(target, FIRST_BATCH))  # A further item could be a large result.
        batch: dict[str, bytes] = {}
        size = 0
        for key, value in await self._items.stored_range(prefix, after, most):
            if size < BATCH_BYTES:
                batch[key] = value
                size += len(value)
        if batch:
            self._batch_sizes[target] = min(math.ceil(len(batch) * BATCH_BYTES / size), BATCH)
        values = [decode(value) for value in batch.values()]
        if target.startswith(FUNCTION):
            await self._service.enqueue_by_name(target.removeprefix(FUNCTION), values)
        else:
            await asyncio.gather(*(self._service.parents.wake(StepAsk(*step), self._function) for step in values))
        return list(batch)

    def _delete(self, target: str, keys: list[str]) -> None:
        """The write that follows starts the next batch."""
        self._served.remove(target)
        self._items.changes.update(dict.fromkeys(keys))
        add_count(self._head.outgoing, target, -len(keys))
        if keys:
            self._delivered[target] = keys[-1]

"""`RunningChunk`: watches one chunk while a worker runs it, and enforces its cancellation and its timeout."""

from __future__ import annotations

import asyncio

from ringcast._timing.clock import monotonic

from ..scheduling.slots import SlotTicket
from ..workers.execution import Order, Worker

REPORT_SECONDS = 0.1
"""After this long, a worker sends its results and gives back the tasks that it has not begun."""

GRACE_SECONDS = 1.0
"""How long an interrupted task may take to end before its worker is killed."""


class RunningChunk:
    """A chunk on the node that runs it.

    Attributes:
        done: The number of tasks that have been reported.
        remaining: The number of further tasks that the worker has.
        killed_for: The position of the task for which this node has killed the worker.
    """

    def __init__(self, ticket: SlotTicket, order: Order) -> None:
        """Describe a chunk that has not started."""
        self.ticket = ticket
        self.order = order
        self.submitter = ticket.offer.node
        self.done = 0
        self.remaining = len(order.payloads)
        self.cancelled: list[list[int]] = []
        self.is_late = self.is_orphaned = False
        self.killed_for: int | None = None
        self.task: asyncio.Task[None] | None = None
        self._worker: Worker | None = None
        self._interrupted = -1, 0.0
        self._timers: dict[str, asyncio.TimerHandle] = {}

    def start(self, worker: Worker) -> None:
        """Give the order to a worker."""
        self._worker = worker
        worker.start(self.order)
        self._check_later()

    def begun(self) -> None:
        """Start counting the timeout."""
        assert self.order.timeout is not None
        self._timers["timeout"] = asyncio.get_running_loop().call_later(self.order.timeout, self._time_out)

    def cancel(self, ranges: list[list[int]] | None = None) -> None:
        """Cancel the tasks in these ranges of positions; by default all."""
        self.cancelled = ranges or [[0, len(self.order.payloads)]]
        self.check()

    def check(self) -> None:
        """Take back unstarted tasks, and interrupt or kill a cancelled one."""
        worker = self._worker
        if worker is None:
            return
        if self.remaining > 1:
            worker.cut()
        position = worker.position
        if any(start <= position < stop for start, stop in self.cancelled):
            if position != self._interrupted[0]:
                self._interrupted = position, monotonic()
            if monotonic() < self._interrupted[1] + GRACE_SECONDS:
                worker.interrupt(position)
            elif self.killed_for is None:
                self.killed_for = position
                worker.kill()
        self._check_later()

    def end(self) -> None:
        """Stop watching the worker."""
        self._worker = None
        while self._timers:
            self._timers.popitem()[1].cancel()

    def _check_later(self) -> None:
        if "check" in self._timers:
            self._timers.pop("check").cancel()
        if self.remaining > 1 or self.cancelled:
            self._timers["check"] = asyncio.get_running_loop().call_later(REPORT_SECONDS, self.check)

    def _time_out(self) -> None:
        self.is_late = True
        self.cancel()

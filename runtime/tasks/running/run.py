"""`RunningChunk`: watches one chunk while a worker runs it, and enforces its cancellation and its timeout."""

import asyncio

from ringcast._timing.clock import monotonic

from ...workers.execution import Order, Worker
from ..scheduling.slots import SlotTicket

REPORT_SECONDS = 0.1
"""After this long, a worker sends its results and gives back the tasks that it has not begun."""

GRACE_SECONDS = 1.0
"""How long an interrupted task may take to end before its worker is killed."""


class RunningChunk:
    """A chunk on the node that runs it.

    Attributes:
        done: The number of tasks that have been reported.
        worker: The one that has the order.
        remaining: The number of further tasks that the worker has.
        cancelled: The ranges of the positions of cancelled tasks.
        is_orphaned: Whether the submitter is gone, so that nothing is reported.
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
        self.has_timed_out = False
        self.is_orphaned = False
        self.killed_for: int | None = None
        self.task: asyncio.Task[None] | None = None
        self.worker: Worker | None = None
        self._interrupted_position = -1
        self._interrupted_at = 0.0
        self._check_timer: asyncio.TimerHandle | None = None
        self._timeout_timer: asyncio.TimerHandle | None = None

    def start(self, worker: Worker) -> None:
        """Give the order to a worker."""
        self.worker = worker
        worker.start(self.order)
        self._check_later()

    def start_timeout(self) -> None:
        """Start counting the timeout."""
        assert self.order.timeout is not None
        self._timeout_timer = asyncio.get_running_loop().call_later(self.order.timeout, self._time_out)

    def cancel(self, ranges: list[list[int]] | None = None) -> None:
        """Cancel the tasks in these ranges of positions; by default all."""
        self.cancelled = ranges or [[0, len(self.order.payloads)]]
        self.check()

    def check(self) -> None:
        """Take back unstarted tasks, and interrupt or kill a cancelled one."""
        worker = self.worker
        if worker is None:
            return
        if self.remaining > 1:
            worker.cut()
        position = worker.position
        if any(start <= position < stop for start, stop in self.cancelled):
            self._stop_task(worker, position)
        self._check_later()

    def end(self) -> None:
        """Stop watching the worker."""
        self.worker = None
        if self._check_timer is not None:
            self._check_timer.cancel()
            self._check_timer = None
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
            self._timeout_timer = None

    def _stop_task(self, worker: Worker, position: int) -> None:
        """Interrupt a cancelled task, or kill its worker when the grace period is over."""
        if position != self._interrupted_position:
            self._interrupted_position = position
            self._interrupted_at = monotonic()
        if monotonic() < self._interrupted_at + GRACE_SECONDS:
            worker.interrupt(position)
        elif self.killed_for is None:
            self.killed_for = position
            worker.kill()

    def _check_later(self) -> None:
        if self._check_timer is not None:
            self._check_timer.cancel()
            self._check_timer = None
        if self.remaining > 1 or self.cancelled:
            self._check_timer = asyncio.get_running_loop().call_later(REPORT_SECONDS, self.check)

    def _time_out(self) -> None:
        self.has_timed_out = True
        self.cancel()

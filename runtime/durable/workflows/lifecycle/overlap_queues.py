"""`OverlapQueues`: lets the runs of a handler with an ``overlap`` option execute one after the other.

A run that must wait is saved as *queued*. The write that ends a run, or marks it as failed, also starts the next one.
So at most one run of a queue has begun, wherever a crash comes. With ``concurrency=``, the next one asks for a slot
instead, and stays queued until it has one.

When a write has cleared a run's ``is_queued``, the runner gives that run an execution. ``overlap="allow"``, the
default, lets runs execute side by side.
"""

from collections.abc import Callable, Iterator, Mapping

from .....actors.messages import Message, Overlap, run_options
from .run import WorkflowRun
from .run_slots import RunSlots
from .run_table import RunTable


class OverlapQueues:
    """The queues of one activation, one for each handler. The run that is executing is the first of its queue."""

    def __init__(
        self, table: RunTable, slots: RunSlots, handlers: Mapping[str, Message], now: Callable[[], float]
    ) -> None:
        """`handlers` are those of the actor's class, by name. `now` gives the Unix time."""
        self._table = table
        self._slots = slots
        self._handlers = handlers
        self._now = now
        self._queues: dict[object, dict[WorkflowRun, None]] = {}
        """The saved runs that have not failed, as ordered sets."""

    def overlap(self, method: str) -> Overlap:
        """Return the ``overlap`` option of the handler with this name."""
        return run_options(self._handlers.get(method)).overlap

    def _queue_id(self, method: str) -> object:
        """Return what identifies a handler's queue: its function, so that its aliases share the queue."""
        handler = self._handlers.get(method)
        return method if handler is None else handler.function

    def load(self) -> None:
        """Queue the runs that were just loaded: the one that has begun, and then the others as they have arrived."""

        def place(run: WorkflowRun) -> tuple[bool, float]:
            return run.metadata.is_queued, run.metadata.retried or run.header.began

        for run in sorted(self._table, key=place):
            self.update(run)

    def update(self, run: WorkflowRun) -> None:
        """Follow a saved change of a run: a new one joins its queue, and one that has ended or failed leaves it."""
        method = run.header.method
        if self.overlap(method) == "allow":
            return
        queue = self._queues.setdefault(self._queue_id(method), {})
        # The table has the runs that have not ended. A header has an `error` while its run is failed.
        if run in self._table and run.header.error is None:
            queue[run] = None
        else:
            queue.pop(run, None)

    def of(self, method: str) -> Iterator[WorkflowRun]:
        """Yield the runs in a handler's queue, with the changes of the open transaction. "allow" has no queue."""
        if self.overlap(method) == "allow":
            return
        table = self._table
        queue_id = self._queue_id(method)
        saved = self._queues.get(queue_id, {})
        joining = [
            run for run in table.staged_runs() if run not in saved and self._queue_id(run.header.method) == queue_id
        ]
        for runs in (saved, joining):
            for run in runs:
                # This is None if the open transaction ends the run, and has an `error` if it marks the run as failed.
                header = table.header(run)
                if header is not None and header.error is None:
                    yield run

    def must_wait(self, method: str) -> bool:
        """Return whether a new run of a handler has to wait for another."""
        return next(self.of(method), None) is not None

    def is_next(self, run: WorkflowRun) -> bool:
        """Return whether no other run is ahead of a queued one."""
        return next(self.of(run.header.method), run) is run

    def stage_return(self, run: WorkflowRun) -> None:
        """Put a run that an operator retries at the back of its queue, in the open transaction.

        If no other run is in the queue, it may begin at once.
        """
        table = self._table
        self._slots.stage_queued(run)
        if any(other is not run for other in self.of(run.header.method)):
            # Without a new time, its old start time would move it to the front when the runs are next loaded.
            table.stage_metadata(run, is_queued=True, retried=table.next_began(self._now()))
        else:
            table.stage_metadata(run, is_queued=self._slots.is_limited(run.header.method))
            self._slots.stage_next_at_actor(run)

    def stage_next(self, method: str) -> None:
        """Let the first run in a handler's queue begin, in the open transaction, if it has not begun yet."""
        first = next(self.of(method), None)
        if first is not None:
            self._slots.stage_next_at_actor(first)

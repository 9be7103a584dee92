"""`OverlapQueues`: the runs of the handlers with an ``overlap``, which take turns.

A run that must wait is saved as *queued*. The write that ends a run, or puts it aside, also lets the next one begin. So
at most one run of a line has begun, whatever happens in between.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from .....actors.messages import Message, Overlap, run_options
from ..history.run_table import RunTable, WorkflowRun


class OverlapQueues:
    """The lines of one activation. A handler shares its line with its aliases."""

    def __init__(self, table: RunTable, messages: Mapping[str, Message], now: Callable[[], float]) -> None:
        """Start with no run. `now` gives the Unix time."""
        self._table, self._messages, self._now = table, messages, now
        self._lines: dict[object, dict[WorkflowRun, None]] = {}
        """The saved runs that have not failed, in the order of their turns."""

    def overlap(self, method: str) -> Overlap:
        """Return a handler's option."""
        return run_options(self._messages.get(method)).overlap

    def _line(self, method: str) -> object:
        return method if (message := self._messages.get(method)) is None else message.function

    def load(self) -> None:
        """Line up the runs that were loaded."""
        for run in sorted(
            self._table, key=lambda run: (run.metadata.is_queued, run.metadata.retried or run.header.began)
        ):
            self.note(run)

    def note(self, run: WorkflowRun) -> None:
        """Note a run whose head was saved."""
        if self.overlap(run.header.method) != "allow":
            line = self._lines.setdefault(self._line(run.header.method), {})
            if run in self._table and run.header.error is None:
                line[run] = None
            else:
                line.pop(run, None)

    def of(self, method: str) -> Iterator[WorkflowRun]:
        """Yield the runs in a handler's line, as the open transaction sees it."""
        if self.overlap(method) == "allow":
            return
        table, name = self._table, self._line(method)
        saved = self._lines.get(name, {})
        staged = [run for run in table.staged() if run not in saved and self._line(run.header.method) == name]
        for runs in (saved, staged):
            yield from (run for run in runs if (header := table.header(run)) is not None and header.error is None)

    def must_wait(self, method: str) -> bool:
        """Return whether a run that enters a handler's line now has to wait."""
        return next(self.of(method), None) is not None

    def is_next(self, run: WorkflowRun) -> bool:
        """Return whether nothing holds up a queued run."""
        return next(self.of(run.header.method), run) is run

    def stage_return(self, run: WorkflowRun) -> None:
        """Have the open transaction put a run that is retried at the back of its line."""
        if any(other is not run for other in self.of(run.header.method)):
            self._table.stage_metadata(run, is_queued=True, retried=self._table.next_began(self._now()))
        else:
            self._table.stage_metadata(run, is_queued=False)

    def stage_next(self, method: str) -> None:
        """Have the open transaction let the first run of a line begin."""
        if (first := next(self.of(method), None)) is not None:
            self._table.stage_metadata(first, is_queued=False)

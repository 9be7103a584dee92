"""`WaitingCallers`: the asks that wait for the runs of one activation.

A run's failure is deleted only if a caller is known to be there for it. So an ask stops counting when its time is over,
when its caller withdraws it, and when its caller's node has gone.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED

from ....activation.envelope import ClientSink, Envelope, Sink
from ....activation.idempotency import Remembered, callers_of
from ....activation.outcomes import timed_out
from ..history.run_table import WorkflowRun

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell

SEARCHED = 256
"""The messages of a mailbox among which a withdrawn ask with an idempotency key is looked for."""

Call = tuple[Sink, int]


class WaitingCallers:
    """The asks of one activation. `WorkflowRun.callers` has those of one run, and only this class changes it."""

    def __init__(self, cell: TransactionalCell) -> None:
        """Start with none."""
        self._cell = cell
        self._by_call: dict[Call, tuple[WorkflowRun, Envelope]] = {}

    def add(self, run: WorkflowRun, envelope: Envelope) -> None:
        """Let an ask wait for a run."""
        if run.callers and not self._is_there(oldest := next(iter(run.callers))):
            self.remove(run, oldest)
        run.callers[envelope] = None
        for call in callers_of(envelope):
            self._by_call[call] = run, envelope

    def remove(self, run: WorkflowRun, envelope: Envelope) -> None:
        """Forget an ask without answering it."""
        del run.callers[envelope]
        for call in callers_of(envelope):
            if self._by_call.get(call, (None, None))[1] is envelope:
                del self._by_call[call]

    def take(self, run: WorkflowRun) -> list[Envelope]:
        """Forget the asks of a run, and return them."""
        callers = list(run.callers)
        for envelope in callers:
            self.remove(run, envelope)
        return callers

    def answer(self, run: WorkflowRun, value: object, error: BaseException | None) -> None:
        """Give each ask of a run its result or its exception. One with a key gets what its retry would get."""
        for asker in self.take(run):
            assert asker.sink is not None
            its = run.unstored if error is None and isinstance(asker.sink, Remembered) else error
            asker.sink.reply(asker.number, value) if its is None else asker.sink.fail(asker.number, its)

    def waiting(self, run: WorkflowRun) -> Iterator[Envelope]:
        """Yield the asks of a run whose callers may still wait."""
        return filter(self._is_there, list(run.callers))

    def wait(self, run: WorkflowRun) -> bool:
        """Return whether a caller may still wait for a run."""
        return any(map(self._is_there, run.callers))

    def would_hear(self, run: WorkflowRun) -> bool:
        """Return whether a caller waits for a run, and is connected."""
        sinks = (sink for envelope in self.waiting(run) for sink, _ in callers_of(envelope))
        return any(getattr(sink.inner if isinstance(sink, ClientSink) else sink, "is_up", True) for sink in sinks)

    def _is_there(self, envelope: Envelope) -> bool:
        members = self._cell.host.kinds.members
        return envelope.deadline > monotonic() and any(sink.peer in members for sink, _ in callers_of(envelope))

    def withdraw(self, sink: Sink, number: int, *, expired: bool) -> bool:
        """End the wait of an ask, but not its run. Return whether it was found."""
        if (found := self._by_call.pop((sink, number), None)) is None:
            return False
        run, envelope = found
        if isinstance(envelope.sink, Remembered):
            envelope.sink.dismiss(sink, number)
        if envelope in run.callers and not (isinstance(envelope.sink, Remembered) and envelope.sink.waiting()):
            del run.callers[envelope]
        if expired:
            place = f"running on node {self._cell.host.node_id}, where its run goes on"
            sink.fail(number, timed_out(self._cell, envelope.message, MAYBE_EXECUTED, place))
        return True


def withdraw_early(cell: TransactionalCell, sink: Sink, number: int) -> None:
    """Keep an ask from counting whose caller has gone before its run was saved. The run still begins."""
    for envelope in (cell.current, *islice(cell.queue or (), SEARCHED)):
        if envelope is not None and envelope.message.options.resumable and (sink, number) in callers_of(envelope):
            if isinstance(envelope.sink, Remembered):
                envelope.sink.dismiss(sink, number)
            elif envelope is cell.current:
                envelope.deadline = 0.0

"""Keeps track of the callers that wait for the results of an activation's runs.

It matters whether a caller is still there. A failed run is deleted only if somebody gets its exception, and is
otherwise kept for an operator. So an ask stops counting when its deadline has passed, when its caller cancels it, and
when its caller's node has left the cluster. None of these stops the run.
"""

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED

from .....actors.patience import AUTOMATIC_KEY
from ....activation.messages.call_errors import timed_out
from ....activation.messages.envelope import ClientReplyTarget, Envelope, ReplyTarget
from ....activation.messages.idempotency import IdempotentCall, callers_of
from .run import WorkflowRun

if TYPE_CHECKING:
    from ....activation.cell import Cell
    from ...turn.cell import TransactionalCell

SEARCHED = 256
"""How many messages at the head of a mailbox are searched for a cancelled ask that has an idempotency key."""

CallId = tuple[ReplyTarget, int]
"""Identifies one call: where its reply goes, and its number there."""


class WaitingCallers:
    """The asks that wait for the runs of one activation. Only this class changes `WorkflowRun.callers`.

    An ask is an `Envelope`. If it has an idempotency key, its reply target is an `IdempotentCall`, which may stand for
    several calls with that key.
    """

    def __init__(self, cell: TransactionalCell) -> None:
        self._cell = cell
        self._by_call: dict[CallId, tuple[WorkflowRun, Envelope]] = {}

    def add(self, run: WorkflowRun, envelope: Envelope) -> None:
        """Let an ask wait for the end of a run."""
        if run.callers:
            # Nothing else removes a caller that has vanished, and a long run may be asked again and again.
            oldest = next(iter(run.callers))
            if not self._is_waiting(oldest):
                self.remove(run, oldest)
        run.callers[envelope] = None
        # One envelope stands for several calls if they have the same idempotency key.
        for call in callers_of(envelope):
            self._by_call[call] = run, envelope

    def remove(self, run: WorkflowRun, envelope: Envelope) -> None:
        """Forget an ask without answering it."""
        del run.callers[envelope]
        for call in callers_of(envelope):
            # A call that was sent again has the same id, and its entry belongs to the newer envelope.
            entry = self._by_call.get(call)
            if entry is not None and entry[1] is envelope:
                del self._by_call[call]

    def take(self, run: WorkflowRun) -> list[Envelope]:
        """Forget all asks of a run without answering them, and return them."""
        callers = list(run.callers)
        for envelope in callers:
            self.remove(run, envelope)
        return callers

    def answer(self, run: WorkflowRun, value: object, error: BaseException | None) -> None:
        """Send each ask of a run its exception `error`, or if that is None its result `value`."""
        for envelope in self.take(run):
            reply_to = envelope.reply_to
            assert reply_to is not None
            if error is not None:
                reply_to.fail(envelope.number, error)
            elif run.unstored is not None and _has_key_of_program(reply_to):
                # The result could not be stored, so a retry with this idempotency key would get that error. The first
                # call gets the same, or the two would disagree.
                reply_to.fail(envelope.number, run.unstored)
            else:
                reply_to.reply(envelope.number, value)

    def waiting(self, run: WorkflowRun) -> Iterator[Envelope]:
        """Yield the asks of a run whose callers may still be waiting. They may be removed meanwhile."""
        return filter(self._is_waiting, list(run.callers))

    def has_any(self, run: WorkflowRun) -> bool:
        """Return whether any caller may still be waiting for a run, even one that is disconnected just now."""
        return any(map(self._is_waiting, run.callers))

    def would_lose_run(self, run: WorkflowRun) -> bool:
        """Return whether a caller waits who could not find the run again, if this activation ended."""
        if run.header.key is not None:
            return False
        if not self._cell.host.supervision.has_successors():
            return self.has_any(run)
        # A handle has the run's id, and asks the next owner.
        return any(not getattr(ask.reply_to, "is_handle", False) for ask in self.waiting(run))

    def would_hear(self, run: WorkflowRun) -> bool:
        """Return whether an answer would reach somebody now: a caller waits for the run, and its connection is up."""
        return any(map(is_connected, self.waiting(run)))

    def _is_waiting(self, envelope: Envelope) -> bool:
        """Return whether an ask has time left, and the node of at least one of its callers is still a member."""
        members = self._cell.host.members
        return envelope.deadline > monotonic() and any(reply_to.peer in members for reply_to, _ in callers_of(envelope))

    def withdraw(self, reply_to: ReplyTarget, number: int, *, expired: bool) -> bool:
        """Stop a call from waiting for its run, which goes on. Return whether the call was found.

        Args:
            reply_to: Where the call's reply would go.
            number: The call's number there.
            expired: Whether its time has run out. It then gets a `CallTimeout` which says that the run goes on.
                Otherwise the caller has cancelled it, and gets nothing.
        """
        entry = self._by_call.pop((reply_to, number), None)
        if entry is None:
            return False
        run, envelope = entry
        has_other_calls = False
        if isinstance(envelope.reply_to, IdempotentCall):
            envelope.reply_to.dismiss(reply_to, number)
            has_other_calls = bool(envelope.reply_to.waiting())  # with the same idempotency key
        if not has_other_calls:
            run.callers.pop(envelope, None)
        if expired:
            place = f"running on node {self._cell.host.node_id}, where its run goes on"
            reply_to.fail(number, timed_out(self._cell, envelope.message, MAYBE_EXECUTED, place))
        return True


def is_connected(ask: Envelope) -> bool:
    """Return whether the connection to any caller of an ask is up. One on this node has none that could be down."""
    # A client's reply target wraps the connection over which its call has come.
    links = (one.inner if isinstance(one, ClientReplyTarget) else one for one, _ in callers_of(ask))
    return any(getattr(link, "is_up", True) for link in links)


def _has_key_of_program(reply_to: ReplyTarget) -> bool:
    """Return whether a call has an idempotency key that is not automatic. An automatic one must not make it fail."""
    return isinstance(reply_to, IdempotentCall) and not reply_to.key.startswith(AUTOMATIC_KEY)


def withdraw_early(cell: Cell, reply_to: ReplyTarget, number: int) -> None:
    """Handle the cancellation of an ask whose run is not saved yet, but will begin all the same.

    That is so for the message that the actor is handling, and for a queued one with an idempotency key. Such an ask
    must not count as a waiting caller later, or a failure of its run would be sent to nobody, and then deleted.

    `reply_to` and `number` identify the cancelled call.
    """
    for envelope in (cell.current, *islice(cell.queue or (), SEARCHED)):
        if envelope is None or not envelope.message.options.resumable or (reply_to, number) not in callers_of(envelope):
            continue
        # It has an idempotency key, and other calls with that key may share the envelope. So only this call is removed.
        if isinstance(envelope.reply_to, IdempotentCall):
            envelope.reply_to.dismiss(reply_to, number)
        elif envelope is cell.current:
            envelope.deadline = 0.0  # An ask whose deadline has passed does not count as waiting.

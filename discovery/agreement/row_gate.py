"""Holds back the messages that a node may handle only once the cluster's row in the store allows it. No I/O.

* A voter takes an `Accept` only after the row has announced the proposed view (`row_writer.py`).
* A member takes an `Apply` only after it has read the applicant's entry in the row. That proves that the applicant uses
  the same store, and not a copy (`guests.py`).

Their senders repeat both, so dropping them would be safe. Keeping them until the store answers saves that delay.
"""

from dataclasses import dataclass

from ..messages.agreement import Accept, Apply, Unfit
from ..messages.claims import MemberClaim
from ..messages.effects import Effect, Send
from ..profile import Profile
from .arbiter import Arbiter
from .generation import GenerationState
from .guests import COPY, CopyWarning, needs_proof
from .joining import Joiner


@dataclass(frozen=True, slots=True)
class _GatedMessage:
    """A message that waits for the row."""

    message: Accept | Apply
    sender: MemberClaim
    expires_at: float


class RowGate:
    """Passes `Accept` and `Apply` to a node's generation, at once or when the row allows it."""

    def __init__(self, arbiter: Arbiter | None, profile: Profile, copy_warning: CopyWarning) -> None:
        """Start without messages. `arbiter` is None on a node that does not read the row."""
        self._arbiter = arbiter
        self._retry = profile.retry
        self._copy_warning = copy_warning
        self._waiting: dict[tuple[str, type], _GatedMessage] = {}
        """The latest message of each sender and type."""

    def receive(self, message: Accept | Apply, sender: MemberClaim, state: GenerationState, now: float) -> list[Effect]:
        """Pass a message on if the row allows it, and otherwise keep it for the store's next answers."""
        if self._request_passage(message, state, now):
            return state.receive(message, sender, now)
        if isinstance(message, Apply):
            return self._on_unproven_applicant(message, sender, state, now)
        self._keep(message, sender, now)
        return []

    def retry(self, state: GenerationState | Joiner, now: float) -> list[Effect]:
        """Pass on the messages that the store's latest answer allows. Drop expired ones, and a former generation's."""
        waiting = self._waiting
        self._waiting = {}
        if isinstance(state, Joiner) or state.own.fencing is not None:
            return []
        effects: list[Effect] = []
        for key, gated in waiting.items():
            if gated.message.generation != state.view.lineage or now > gated.expires_at:
                continue
            if self._request_passage(gated.message, state, now):
                effects += state.receive(gated.message, gated.sender, now)
            else:
                self._waiting[key] = gated
        return effects

    def _request_passage(self, message: Accept | Apply, state: GenerationState, now: float) -> bool:
        """Return whether the row allows a message now. If it does not allow an `Accept`, have its view announced."""
        arbiter = self._arbiter
        if isinstance(message, Apply):
            if not needs_proof(message.member, state):
                return True
            return arbiter is not None and arbiter.guests.has_proof(message.member, state.view, now)
        if arbiter is None or arbiter.writer.is_ready_for(message.view, state):
            return True
        arbiter.writer.prepare_for(message.view, state)
        return False

    def _on_unproven_applicant(
        self, application: Apply, sender: MemberClaim, state: GenerationState, now: float
    ) -> list[Effect]:
        """Refuse an applicant whose entry has long been missing. Answer any other, so that it keeps applying."""
        # A node that does not read the row leaves the decision to the members that do.
        if self._arbiter is not None:
            if self._arbiter.guests.has_waited_in_vain(application.member, state.view, now):
                return [Send(sender.address, Unfit(COPY)), *self._copy_warning.once_for(sender.id, sender)]
            self._keep(application, sender, now)
        return [Send(sender.address, state.views.meet(now, is_reply=True))]

    def _keep(self, message: Accept | Apply, sender: MemberClaim, now: float) -> None:
        """Keep a message for one retry interval, after which its sender repeats it anyway."""
        self._waiting[sender.id, type(message)] = _GatedMessage(message, sender, now + self._retry)

"""The rule "Step aside": a member that alone cannot reach the store leaves its generation. No I/O.

With ``split_brain="store"``, such a member cannot serve. But it still renews its lease, so the others never remove it,
and its actors would stay unavailable. It therefore ends its incarnation, and joins again when the store answers.

If the store is down for everybody, that would only restart actors in vain. So the member first asks the others whether
they serve. T stands for ``takeover_after``.
"""

from dataclasses import dataclass

from ..messages.agreement import Meet, Seeking
from ..messages.effects import Effect, Send
from ..storage.cluster_row import has_store
from .generation import GenerationState
from .joining import Joiner

__all__ = ["StepAside"]

_ASKED_MAX = 8
"""How many other members are asked."""

_OTHERS_SERVE_FOR = 0.6
"""The share of T for which another member must serve. If all lose the store, they stop within 0.4 T of each other."""


@dataclass(frozen=True, slots=True)
class _ServingStreak:
    """The times of the first and the last in an unbroken series of a member's answers that it serves."""

    first_at: float
    last_at: float


class StepAside:
    """Finds out whether other members keep serving while this one cannot reach the store."""

    def __init__(self, timeout: float) -> None:
        """Start without any answer. `timeout` is T in seconds."""
        self._timeout = timeout
        self._streaks: dict[str, _ServingStreak] = {}

    def ask_others(self, state: GenerationState | Joiner, now: float) -> list[Effect]:
        """Ask other members whether they serve, if only the store keeps this one from serving."""
        if isinstance(state, Joiner) or not state.permit.is_stopped_only_by_row(now):
            self._streaks.clear()  # the answers from one outage must not count in the next
            return []
        others = [member for member in state.view.members if member.id != state.me.id and has_store(member)]
        # A member answers `Seeking` with `Meet`, which says whether it serves.
        question = Seeking(state.me, vote="", is_candidate=False)
        return [Send(member.address, question) for member in others[:_ASKED_MAX]]

    def on_answer(self, meet: Meet, member_id: str, state: GenerationState, now: float) -> None:
        """Record another member's answer, and end this incarnation once that member has served for long enough."""
        streak = self._streaks.pop(member_id, None)
        if not meet.is_serving or not state.permit.is_stopped_only_by_row(now):
            return
        # After a long gap between its answers, the member may have been without the store too.
        first_at = streak.first_at if streak is not None and now < streak.last_at + self._timeout / 2 else now
        self._streaks[member_id] = _ServingStreak(first_at, now)
        if now >= first_at + _OTHERS_SERVE_FOR * self._timeout:
            state.own.fence("the other members reach the store, and this one does not", may_rejoin=False)

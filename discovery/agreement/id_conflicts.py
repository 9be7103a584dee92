"""Members whose id a second process claims, as a third node sees it. A pure core.

Who speaks as a later run of a member may be right: the member died, and nobody here has noticed. So the member is
dialled afresh; if it is gone its connection is, and the later run is heard from then on. Meanwhile whoever is refused
is shown where the member is heard, and can look for itself (`namesake`). If words of the member go on coming there are
two processes for certain; then the refused one is told so in words that every release understands.
"""

from __future__ import annotations

from dataclasses import dataclass

from ..member import Identity, Member
from ..messages.agreement import Unfit
from ..messages.claims import Claim
from ..messages.effects import Check, Effect, Send
from ..messages.membership import Exchange
from ..profile import Profile

__all__ = ["Contests"]

_PROOF_LEASES = 3
"""A member that is heard so many lease lengths after another process took its name lives: words are not that late."""

_KEPT_MAX = 100
"""Contests that are kept; anyone with the secret can begin one."""


@dataclass(slots=True)
class _Contest:
    held: Identity
    refused: Identity
    since: float
    heard_at: float
    checked_at: float


class Contests:
    """All that one node knows of."""

    def __init__(self, profile: Profile) -> None:
        """Know of none."""
        self._lease = profile.lease
        self._contests: dict[str, _Contest] = {}

    def heard(self, who: Identity, now: float) -> None:
        """This run has spoken."""
        contest = self._contests.get(who[0])
        if contest is not None and contest.held == who:
            contest.heard_at = now

    def settle(self, who: Identity) -> None:
        """This run is believed."""
        contest = self._contests.get(who[0])
        if contest is not None and contest.refused == who:
            del self._contests[who[0]]

    def is_refused(self, who: Identity, now: float) -> bool:
        """Return whether this run was refused a moment ago: nor are its datagrams believed, which show no key."""
        contest = self._contests.get(who[0])
        return contest is not None and contest.refused == who and now < contest.checked_at + 2 * self._lease

    def refuse(self, sender: Claim, held: Member, now: float) -> list[Effect]:
        """Return what is to be done as another process speaks for this member, and is not believed."""
        if sender.incarnation == held.incarnation:
            return []
        at = Claim(held.id, held.address, held.incarnation)
        answer: list[Effect] = [Send(sender.address, Exchange(False), (at,))]
        if sender.incarnation > held.incarnation:
            answer.append(Check(held.address))
        contest = self._contests.get(sender.id)
        if contest is None or (contest.held, contest.refused) != (held.identity, sender.identity):
            if len(self._contests) >= _KEPT_MAX:
                del self._contests[next(iter(self._contests))]
            self._contests[sender.id] = _Contest(held.identity, sender.identity, now, now, now)
            return answer
        if now < contest.checked_at + self._lease:
            return []
        contest.checked_at = now
        if contest.heard_at >= contest.since + _PROOF_LEASES * self._lease:
            why = (
                f"another process with its id is a member, at {held.address}; its data_dir is a copy of that one's, or "
                f"is mounted twice: give it a new, empty data_dir"
            )
            answer.append(Send(sender.address, Unfit(why)))
        return answer

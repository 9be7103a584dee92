"""Handles a second process that claims another member's id. No I/O.

A process that claims to be a later incarnation of a member may be right: the member may have died unnoticed. This node
therefore reconnects to the member. If the member is gone, its connection closes and the later incarnation is accepted.

Until then the refused process is sent the member's address, so that it can check for itself (`duplicate_id.py`). If the
member keeps sending, there are certainly two processes. The refused one then gets an `Unfit` message.
"""

from dataclasses import dataclass

from ..member import Identity, Member
from ..messages.agreement import Unfit
from ..messages.claims import MemberClaim
from ..messages.effects import Check, Effect, Send
from ..messages.membership import Exchange
from ..profile import Profile

_PROOF_LEASES = 3
"""Lease durations into a conflict after which a message proves the member alive: no message is delayed that long."""

_KEPT_MAX = 100
"""Maximum number of tracked conflicts. Any holder of the cluster secret can create one."""


@dataclass(slots=True)
class _Conflict:
    held: Identity
    refused: Identity
    since: float
    heard_at: float
    checked_at: float


class IdConflicts:
    """Tracks members whose id a second process claims."""

    def __init__(self, profile: Profile) -> None:
        self._lease = profile.lease
        self._conflicts: dict[str, _Conflict] = {}

    def heard(self, who: Identity, now: float) -> None:
        """Record a message from the incarnation."""
        node_id, _ = who
        conflict = self._conflicts.get(node_id)
        if conflict is not None and conflict.held == who:
            conflict.heard_at = now

    def resolve(self, who: Identity) -> None:
        """End the conflict in which the incarnation was refused, now that the incarnation is accepted."""
        node_id, _ = who
        conflict = self._conflicts.get(node_id)
        if conflict is not None and conflict.refused == who:
            del self._conflicts[node_id]

    def is_refused(self, who: Identity, now: float) -> bool:
        """Return whether the incarnation was refused recently. Its datagrams, which carry no key, must be dropped."""
        node_id, _ = who
        conflict = self._conflicts.get(node_id)
        return conflict is not None and conflict.refused == who and now < conflict.checked_at + 2 * self._lease

    def refuse(self, sender: MemberClaim, held: Member, now: float) -> list[Effect]:
        """Record that `sender` was refused for using the id of the member `held`; return the replies and checks."""
        if sender.incarnation == held.incarnation:
            return []
        at = MemberClaim(held.id, held.address, held.incarnation)
        answer: list[Effect] = [Send(sender.address, Exchange(False), (at,))]
        if sender.incarnation > held.incarnation:
            answer.append(Check(held.address))
        conflict = self._conflicts.get(sender.id)
        if conflict is None or (conflict.held, conflict.refused) != (held.identity, sender.identity):
            if len(self._conflicts) >= _KEPT_MAX:
                del self._conflicts[next(iter(self._conflicts))]
            self._conflicts[sender.id] = _Conflict(held.identity, sender.identity, now, now, now)
            return answer
        if now < conflict.checked_at + self._lease:
            return []
        conflict.checked_at = now
        if conflict.heard_at >= conflict.since + _PROOF_LEASES * self._lease:
            why = (
                f"another process with its id is a member, at {held.address}; its data_dir is a copy of that one's, or "
                f"is mounted twice: give it a new, empty data_dir"
            )
            answer.append(Send(sender.address, Unfit(why)))
        return answer

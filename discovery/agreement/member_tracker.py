"""Tracks where the nodes of a generation are, and whether they seem alive. No I/O.

A view has each member's address at the time of its admission. Two sources know more: the *claims* of SWIM, the gossip
protocol that detects failures, and the messages that this node has received itself.

A recent message from a member overrides SWIM's claim that it is dead. Otherwise a node returning from a network
partition would propose to remove every member that it could not reach.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ..member import Identity, Member, View
from ..messages.claims import MemberClaim
from ..profile import Profile

_UNKNOWN_LEASES = 2
"""Lease durations that SWIM gets to learn of a new view's members, before those unknown to it become suspect."""

_SILENT_LEASES = 2
"""Lease durations without a message after which an operator is told that a node does not reply."""


class _Whereabouts(NamedTuple):
    """An incarnation of a node, and the address that it was seen at."""

    incarnation: int
    address: str


_NEVER_SEEN = _Whereabouts(0, "")


class MemberTracker:
    """One node's evidence about the other nodes of its generation."""

    def __init__(self, me: Member, profile: Profile, now: float) -> None:
        self.me = me
        self._lease = profile.lease
        self._view_installed_at = now
        self._claims: dict[str, MemberClaim] = {}
        self._senders: dict[str, _Whereabouts] = {}
        """By node id: the latest incarnation that has sent a message."""
        self._heard_at: dict[Identity, float] = {}
        self._heard_but_reported_dead: set[Identity] = set()
        """The incarnations that become suspect once their last message is too old. `deadlines` needs only these."""

    # Evidence

    def believe(self, claims: Iterable[MemberClaim]) -> None:
        """Replace SWIM's claims about all nodes."""
        self._claims = {claim.id: claim for claim in claims}
        dead_ids = {claim.id for claim in self._claims.values() if claim.status.is_final}
        self._heard_but_reported_dead = {
            (node_id, incarnation) for node_id, incarnation in self._heard_at if node_id in dead_ids
        }

    def record_message(self, sender: MemberClaim, now: float) -> bool:
        """Record a message as a sign of life. Return False instead if it is outdated, as its node has restarted."""
        if self.has_restarted(sender):
            return False
        self._senders[sender.id] = _Whereabouts(sender.incarnation, sender.address)
        self._heard_at[sender.identity] = now
        claim = self._claims.get(sender.id)
        if claim is not None and claim.status.is_final:
            self._heard_but_reported_dead.add(sender.identity)
        return True

    def install(self, view: View, needed_ids: Collection[str], now: float) -> None:
        """Forget the nodes outside a new view, to bound memory. Addresses stay for `needed_ids` and SWIM's nodes."""
        members = {member.identity for member in view.members}
        self._view_installed_at = now
        self._heard_at = {who: at for who, at in self._heard_at.items() if who in members}
        self._heard_but_reported_dead &= members
        self._senders = {
            node_id: seen for node_id, seen in self._senders.items() if node_id in needed_ids or node_id in self._claims
        }

    # Where a node is

    def address_of(self, member: Member) -> str:
        """Return the current address of a member, or of a later incarnation of its node.

        The address comes from the node's own messages, or from SWIM if SWIM knows a later incarnation. When all members
        restart with new addresses, the view has only the old ones and SWIM is the only source.
        """
        if member.id == self.me.id:
            return self.me.address
        latest = self._senders.get(member.id, _NEVER_SEEN)
        claim = self._claims.get(member.id)
        if claim is not None and claim.incarnation > latest.incarnation:
            latest = _Whereabouts(claim.incarnation, claim.address)
        return latest.address if latest.incarnation >= member.incarnation else member.address

    def has_restarted(self, node: Member | MemberClaim) -> bool:
        """Return whether a later incarnation of the same node has sent a message."""
        return self._senders.get(node.id, _NEVER_SEEN).incarnation > node.incarnation

    def replaced(self, members: Collection[Member]) -> set[Identity]:
        """Return the members whose messages may reach another process: they have moved, or one has their address."""
        seen = [
            *self._senders.values(),
            *((claim.incarnation, claim.address) for claim in self._claims.values()),
            *((member.incarnation, member.address) for member in members),
        ]
        # An incarnation number is a start time, so the highest one at an address belongs to its latest process.
        latest_at = {address: incarnation for incarnation, address in sorted(seen)}
        return {
            member.identity
            for member in members
            if latest_at[member.address] > member.incarnation or self.address_of(member) != member.address
        }

    # Whether a node is alive

    def last_heard_at(self, member: Member) -> float:
        """Return when this very incarnation last sent a message; -inf if it never has."""
        return self._heard_at.get(member.identity, float("-inf"))

    def is_heard_within_lease(self, member: Member, now: float) -> bool:
        """Return whether this very incarnation has sent a message within a lease, and so counts as alive."""
        return now < self.last_heard_at(member) + self._lease

    def is_node_silent(self, node_id: str, now: float) -> bool:
        """Return whether no incarnation of a node has sent a message for so long that an operator should be told."""
        since = now - _SILENT_LEASES * self._lease
        return not any(sender_id == node_id and at >= since for (sender_id, _), at in self._heard_at.items())

    def is_reported_dead(self, member: Member) -> bool:
        """Return whether SWIM claims that this very incarnation has died or left."""
        claim = self._claims.get(member.id)
        return claim is not None and claim.incarnation == member.incarnation and claim.status.is_final

    def is_suspect(self, member: Member, now: float) -> bool:
        """Return whether a member is silent, and SWIM reports it dead or restarted, or has long failed to see it."""
        if self.is_heard_within_lease(member, now):
            return False
        claim = self._claims.get(member.id)
        if claim is None or claim.incarnation < member.incarnation:
            return now >= self._view_installed_at + _UNKNOWN_LEASES * self._lease
        return claim.incarnation > member.incarnation or claim.status.is_final

    def deadlines(self) -> list[float]:
        """Return the times at which a member may become suspect without any new evidence."""
        times = [self._heard_at[who] + self._lease for who in self._heard_but_reported_dead]
        times.append(self._view_installed_at + _UNKNOWN_LEASES * self._lease)
        return times

"""Chooses the members that replicate each partition, and notices when all of them are lost.

A partition has three *holders*. The first member on the hash ring is its leader. Its followers are the next two in
other zones, machines or containers, as far as there are any. The choice depends only on the view, so all members agree
on it without a message.
"""

from dataclasses import dataclass

from ....discovery.agreement.spread import domains_of, far_apart
from ....discovery.member import Member, View
from ....discovery.partitions.ring import HashRing
from ....discovery.partitions.table import PARTITIONS
from ....discovery.reachability import hosts_actors, unreached_ids

REPLICAS = 3
"""The number of replicas of each row. A row survives the loss of any two."""

LOSSES_KEPT = 120.0
"""Seconds for which the losses of members count as one event. Those that fail together are removed one by one."""


class HolderRing:
    """The assignment of partitions to members in one view."""

    def __init__(self, view: View) -> None:
        self.view = view
        hosts = _reachable_hosts(view)
        eligible = _eligible_holders(view, hosts)
        self.participants = sorted({member.id for member in (*hosts, *eligible)})
        """The members that take part in replication, because they may have replicas or running actors to offer."""
        # A leaving member hands its replicas over, unless nobody is left to take them.
        staying = [member for member in eligible if not member.leaving]
        self._ring = HashRing([member.id for member in staying or eligible])
        self._domains = {member.id: domains_of(member) for member in eligible}
        """The zone, machine and container of each member."""

    def holders(self, partition: int) -> tuple[str, ...]:
        """Return the ids of the members that replicate a partition, leader first."""
        in_ring_order = self._ring.successors(partition, len(self._ring.nodes))
        return tuple(far_apart(in_ring_order, self._domains, REPLICAS))

    def includes_any(self, nodes: set[str]) -> bool:
        """Return whether any of these members is on the ring, and so may hold replicas."""
        return not nodes.isdisjoint(self._ring.nodes)

    def held_only_by(self, nodes: set[str]) -> list[int]:
        """Return the partitions whose holders are all among `nodes`."""
        ring = self._ring
        # Computing every partition's holders is slow, so first rule out what the count and the leaders can.
        holders_per_partition = min(REPLICAS, len(ring.nodes))
        if len(nodes.intersection(ring.nodes)) < holders_per_partition:
            return []
        led_by_them = (partition for partition in range(PARTITIONS) if ring.owners[partition] in nodes)
        return [partition for partition in led_by_them if nodes.issuperset(self.holders(partition))]


def _reachable_hosts(view: View) -> list[Member]:
    """Return the members that host actors and accept connections; all members if none does, since rows need holders."""
    unreached = unreached_ids(view)
    hosts = [member for member in view.members if hosts_actors(member) and member.id not in unreached]
    return hosts or list(view.members)


def _eligible_holders(view: View, hosts: list[Member]) -> list[Member]:
    """Return the members that may hold replicas.

    Rows contain actors' arguments, and a node without the cluster's secret may have only limited rights. So a member
    with the secret is preferred, even if it hosts no actors.
    """
    trusted_hosts = [member for member in hosts if member.has_secret]
    trusted_members = [member for member in view.members if member.has_secret]
    return trusted_hosts or trusted_members or hosts


@dataclass(frozen=True, slots=True)
class _HolderLoss:
    """The time at which a holder was removed from the view, and the ring that was valid until then."""

    at: float
    ring_before: HolderRing


class RecentLosses:
    """Finds the partitions that have lost all their holders within `LOSSES_KEPT` seconds.

    Members that fail together are removed one by one, and the holder that replaces the first may never get a copy. So
    it is not enough to compare a view with the previous one.
    """

    def __init__(self) -> None:
        self._losses: list[_HolderLoss] = []

    def note(self, ring: HolderRing, next_view: View, now: float) -> frozenset[int]:
        """Record who leaves the current `ring`, and return the partitions whose rows may be lost in `next_view`."""
        self._losses = [loss for loss in self._losses if now - loss.at < LOSSES_KEPT]
        just_removed = _removed_between(ring.view, next_view)
        if not just_removed:
            return frozenset()
        if ring.includes_any(just_removed):
            self._losses.append(_HolderLoss(now, ring))
        lost: list[int] = []
        for loss in self._losses:
            earlier = loss.ring_before
            for partition in earlier.held_only_by(_removed_between(earlier.view, next_view)):
                if just_removed.intersection(earlier.holders(partition)):  # otherwise it has been reported before
                    lost.append(partition)
        return frozenset(lost)


def _removed_between(earlier: View, later: View) -> set[str]:
    """Return the ids of the members that have gone. One that has restarted counts too, since its replicas are gone."""
    staying = {member.identity for member in later.members}
    return {member.id for member in earlier.members if member.identity not in staying}

"""Gets the leader of a partition a complete replica at the start of a view. The partition is then *acquired*.

Each peer sends an *offer*, which describes its replicas of the partitions that this member leads. Of two replicas, the
one that was complete in the later view wins, also for the rows that it lacks, since those were deleted. The leader
keeps its own replica, fetches a newer one, or rebuilds a lost one. `view_state` draws these phases.
"""

from collections.abc import Iterable

from ..messages import FetchRows, Offer, OfferAck, Rows, RunningRows
from .copying import ReplicaCopying
from .effects import Acquired, ReplicaEffect, SendToMember
from .local_replicas import NEVER_COMPLETE, LocalReplicas, Replica
from .rebuild import Rebuilds
from .view_state import AcquisitionPhase, OfferedReplica, ReplicationState
from .writes import ReplicatedWrites


class PartitionAcquisition:
    """Acquires the partitions that one member leads in one view."""

    def __init__(
        self,
        state: ReplicationState,
        local: LocalReplicas,
        copying: ReplicaCopying,
        rebuilds: Rebuilds,
        writes: ReplicatedWrites,
    ) -> None:
        self._state = state
        self._local = local
        self._copying = copying
        self._rebuilds = rebuilds
        self._writes = writes
        # A partition with rows is acquired without waiting for a request, since its actors may have to restart.
        for partition in filter(state.leads, sorted(local.partitions)):
            state.ensure_led(partition)

    def on_offer(self, offer: Offer, sender: str) -> list[ReplicaEffect]:
        """Record and acknowledge a peer's offer, and advance the partitions that have waited for it."""
        state = self._state
        state.peers[sender].has_offered = True
        self._rebuilds.add_actor_host(sender, offer.running)
        offered = list(filter(state.leads, offer.replicas))
        for partition in offered:
            state.ensure_led(partition).offers[sender] = OfferedReplica(*offer.replicas[partition])
        # A former holder repeats its offer until it is told that it may drop its replica.
        releases = [send for send in self._writes.release_former_holders(offered) if send.to == sender]
        return [SendToMember(sender, OfferAck(offer.view)), *releases, *self.advance_all()]

    def advance_all(self) -> list[ReplicaEffect]:
        """Advance every partition that is not acquired yet, after an event that may concern any of them."""
        return self.advance(sorted(partition for partition, led in self._state.led.items() if not led.is_acquired))

    def advance(self, partitions: Iterable[int]) -> list[ReplicaEffect]:
        """Acquire, fetch or rebuild each of these partitions, if the offers so far are enough to decide which."""
        complete: list[int] = []
        to_fetch: dict[str, list[int]] = {}
        to_rebuild: list[int] = []
        has_all_offers = all(peer.has_offered for peer in self._state.peers.values())
        for partition in partitions:
            led = self._state.led[partition]
            if led.phase in (AcquisitionPhase.FETCHING, AcquisitionPhase.ACQUIRED):
                continue
            if not has_all_offers and not self._knows_current_replica(partition):
                continue  # a missing offer may have a newer replica
            if self._needs_rows_of_running_actors(partition):
                if led.phase is not AcquisitionPhase.REBUILDING:
                    to_rebuild.append(partition)
                continue
            source = self._peer_with_newer_rows(partition)
            if led.phase is AcquisitionPhase.REBUILDING:
                self._rebuilds.finish(partition)
            if source is None:
                complete.append(partition)
            else:
                to_fetch.setdefault(source, []).append(partition)
        fetches = [self._start_fetch(node, wanted) for node, wanted in sorted(to_fetch.items())]
        return [*fetches, *self._mark_acquired(complete), *self._start_rebuilds(to_rebuild)]

    def _latest_complete_view(self, partition: int) -> int:
        """Return the last view in which this member's replica, or any offered one, was complete."""
        own = self._local.partitions.get(partition) or Replica()
        offers = self._state.led[partition].offers.values()
        return max([own.complete_in, *(offer.complete_in for offer in offers)])

    def _knows_current_replica(self, partition: int) -> bool:
        """Return whether a known replica was complete in the previous view, and so has every committed write."""
        latest = self._latest_complete_view(partition)
        return latest != NEVER_COMPLETE and latest >= self._state.view_number - 1

    def _needs_rows_of_running_actors(self, partition: int) -> bool:
        """Return whether no replica is left, and some member runs actors whose rows have yet to be collected."""
        has_actor_hosts = bool(self._state.led[partition].actor_hosts)
        return has_actor_hosts and self._latest_complete_view(partition) == NEVER_COMPLETE

    def _peer_with_newer_rows(self, partition: int) -> str | None:
        """Return the peer to fetch a partition from; None if this member's replica is as new, or has the same rows."""
        own = self._local.partitions.get(partition) or Replica()
        latest = self._latest_complete_view(partition)
        if own.complete_in == latest:
            return None
        offers = self._state.led[partition].offers
        # Any of the newest would do. The lowest id makes the choice deterministic.
        newest = min(node for node, offer in offers.items() if offer.complete_in == latest)
        return None if offers[newest].digest == own.digest else newest

    def _mark_acquired(self, partitions: list[int]) -> list[ReplicaEffect]:
        """Allow writes to partitions whose replicas are now complete here, and begin to sync their followers."""
        for partition in partitions:
            led = self._state.led[partition]
            led.phase = AcquisitionPhase.ACQUIRED
            led.fetching_from = None
            replica = self._local.partitions.setdefault(partition, Replica())
            replica.complete_in = self._state.view_number
        return [*self._writes.start_sync(partitions), *(Acquired(partition) for partition in partitions)]

    # ---- fetching a newer replica ----------------------------------------------------------------

    def _start_fetch(self, node: str, partitions: list[int]) -> SendToMember:
        """Ask a peer for its newer replicas of these partitions."""
        for partition in partitions:
            led = self._state.led[partition]
            led.phase = AcquisitionPhase.FETCHING
            led.fetching_from = node
        return SendToMember(node, FetchRows(self._state.view_number, tuple(partitions)))

    def repeat_fetch(self, node: str) -> list[SendToMember]:
        """Ask a peer again for the replicas that have not arrived, since the request or its answer may be lost."""
        missing = sorted(partition for partition, led in self._state.led.items() if led.fetching_from == node)
        return [self._start_fetch(node, missing)] if missing else []

    def on_rows(self, part: Rows, sender: str) -> list[ReplicaEffect]:
        """Take a part of a replica that is being fetched, and acquire the partition once all parts have arrived."""
        if self._state.led[part.partition].fetching_from != sender:
            return []  # a late answer to a repeated request
        replica = self._copying.assemble(part, sender)
        if replica is None:
            return []
        self._local.replace(part.partition, replica)
        return self._mark_acquired([part.partition])

    # ---- rebuilding a lost replica ---------------------------------------------------------------

    def _start_rebuilds(self, partitions: list[int]) -> list[ReplicaEffect]:
        """Start to rebuild lost partitions. Those whose actors all run here need no answer, so advance them at once."""
        if not partitions:
            return []
        return [*self._rebuilds.start(partitions), *self.advance(partitions)]

    def on_running_rows(self, part: RunningRows, sender: str) -> list[ReplicaEffect]:
        """Add a peer's rows to a rebuild, and acquire the partition if they were the last that it needed."""
        is_sender_done = self._rebuilds.collect(part, sender)
        return self.advance([part.partition]) if is_sender_done else []

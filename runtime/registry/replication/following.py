"""A member's side of replication for the partitions that other members lead.

At the start of a view, the member sends each leader an *offer*, which describes what it has of that leader's
partitions, so that the leader can find the newest replica. If it is a follower, it then makes its replica equal to the
leader's, and stores the leader's writes. If it no longer holds the partition, it drops its replica when told to.

A follower acknowledges writes only after it has been in sync in this view. So any follower of a committed write has a
complete replica, from which the next view's leader can start.
"""

from ..messages import Digests, FetchRows, Forget, InSync, Offer, Put, PutAck, Rows, Safe, WatchAmendment
from ..rows import RegistryRow, RowId, Version
from ..watch_log import with_changes
from .copying import ReplicaCopying
from .effects import ReplicaEffect, SendToMember
from .local_replicas import LocalReplicas, Replica
from .rebuild import Rebuilds
from .view_state import ReplicationState


class ReplicaFollower:
    """Offers one member's replicas to their leaders, and applies the leaders' messages to them, in one view."""

    def __init__(
        self, state: ReplicationState, local: LocalReplicas, copying: ReplicaCopying, rebuilds: Rebuilds
    ) -> None:
        self._state = state
        self._local = local
        self._copying = copying
        self._rebuilds = rebuilds

    # ---- offering replicas -----------------------------------------------------------------------

    def offer_for(self, leader: str) -> Offer:
        """Describe this member's replicas and running actors in the partitions of one leader."""
        replicas = {
            partition: (replica.complete_in, replica.digest)
            for partition, replica in sorted(self._local.partitions.items())
            if self._state.leader_of(partition) == leader
        }
        return Offer(self._state.view_number, replicas, self._rebuilds.running_partitions(leader))

    def repeat_offer(self, leader: str) -> list[SendToMember]:
        """Send an offer again if it is unacknowledged, or if this member awaits permission to drop a replica."""
        offer = self.offer_for(leader)
        # `Safe` may be lost, and the leader repeats it only in answer to an offer.
        awaits_safe = any(not self._state.holds(partition) for partition in offer.replicas)
        if awaits_safe or not self._state.peers[leader].has_acknowledged_offer:
            return [SendToMember(leader, offer)]
        return []

    def on_offer_ack(self, leader: str) -> list[ReplicaEffect]:
        """Record that a leader has this member's offer, so that it need not be repeated."""
        self._state.peers[leader].has_acknowledged_offer = True
        return []

    def on_safe(self, message: Safe) -> list[ReplicaEffect]:
        """Drop the replicas that this member kept from an earlier view, now that their current holders are in sync."""
        for partition in message.partitions:
            if not self._state.holds(partition):
                self._local.discard(partition)
        return []

    # ---- getting in sync -------------------------------------------------------------------------

    def on_digests(self, message: Digests, sender: str) -> list[ReplicaEffect]:
        """Compare the leader's digests with the local replicas. Confirm those that match, and fetch the others."""
        in_sync: list[int] = []
        different: list[int] = []
        for partition, digest in message.digests.items():
            if self._state.leader_of(partition) != sender:
                continue
            replica = self._local.partitions.setdefault(partition, Replica())
            # Once a replica was in sync in this view, it differs only by writes, which the leader sends anyway.
            if replica.complete_in == message.view or replica.digest == digest:
                replica.complete_in = message.view
                in_sync.append(partition)
            else:
                different.append(partition)
        effects: list[ReplicaEffect] = []
        if in_sync:
            effects.append(SendToMember(sender, InSync(message.view, tuple(in_sync))))
        if different:
            effects.append(SendToMember(sender, FetchRows(message.view, tuple(different))))
        return effects

    def on_rows(self, part: Rows, sender: str) -> list[ReplicaEffect]:
        """Take a part of the leader's replica. Once all have arrived, replace the local one and answer `InSync`."""
        own = self._local.partitions.get(part.partition)
        # A replica that is already in sync may have acknowledged writes that this copy lacks.
        needs_copy = own is not None and own.complete_in < part.view
        if not needs_copy or self._state.leader_of(part.partition) != sender:
            return []
        replica = self._copying.assemble(part, sender)
        if replica is None:
            return []
        replica.complete_in = part.view
        self._local.replace(part.partition, replica)
        return [SendToMember(sender, InSync(part.view, (part.partition,)))]

    # ---- storing writes --------------------------------------------------------------------------

    def on_put(self, message: Put, sender: str) -> list[ReplicaEffect]:
        """Store the leader's writes in the replicas that are in sync, and acknowledge the rows that these now have.

        A delayed or repeated message stores nothing, because it could bring back a row that has been deleted since.
        It is still answered, because the first acknowledgement may be lost.
        """
        peer = self._state.peers[sender]
        is_new_message = message.seq > peer.last_applied_seq
        if is_new_message:
            peer.last_applied_seq = message.seq
        acknowledged: list[tuple[RowId, Version]] = []
        for row in message.rows:
            replica = self._local.partitions.get(row.partition)
            if replica is None or replica.complete_in != message.view or self._state.leader_of(row.partition) != sender:
                continue
            stored = replica.rows.get(row.id)
            if stored is not None and stored.version >= row.version:
                acknowledged.append((row.id, stored.version))
            elif is_new_message and (whole := _with_its_watches(row, stored, message.amendments.get(row.id))):
                replica.put(whole)
                acknowledged.append((row.id, row.version))
        return [SendToMember(sender, PutAck(message.view, tuple(acknowledged)))] if acknowledged else []

    def on_forget(self, message: Forget) -> list[ReplicaEffect]:
        """Delete the rows of ended actors. The version must match, because a new actor may have taken the name."""
        for row_id, version in message.rows:
            row = self._local.row(row_id)
            if row is not None and row.ended is not None and row.version == version:
                self._local.partitions[row.partition].drop(row.id)
        return []


def _with_its_watches(
    row: RegistryRow, stored: RegistryRow | None, amendment: WatchAmendment | None
) -> RegistryRow | None:
    """Complete a row of a `Put`. Return None if its amendment is to another version; the leader then sends it whole."""
    if amendment is None:
        return row
    if stored is None or stored.version != amendment.base:
        return None
    return row.with_watches(with_changes(stored.notes.watching, amendment.changes))

"""Copies a whole replica between members: to a new leader that lacks it, or to a follower that is out of sync.

A large replica travels in parts, which share one sequence number. The receiver assembles them separately from its own
replica, so a copy that is interrupted changes nothing.
"""

from typing import NamedTuple

from ..messages import FetchRows, Rows
from .effects import ReplicaEffect, SendToMember
from .local_replicas import LocalReplicas, Replica
from .view_state import ReplicationState


class _PartialCopy(NamedTuple):
    """A replica of which some parts have arrived, and their sequence number."""

    seq: int
    replica: Replica


class ReplicaCopying:
    """Sends and receives the copies of replicas on one member, in one view."""

    def __init__(self, state: ReplicationState, local: LocalReplicas) -> None:
        self._state = state
        self._local = local
        self._arriving: dict[str, _PartialCopy] = {}
        """The unfinished copy from each peer. A peer sends one at a time."""

    def on_fetch_rows(self, request: FetchRows, sender: str) -> list[ReplicaEffect]:
        """Send a peer all rows of the partitions that it asks for. `message_sender` splits them into parts."""
        effects: list[ReplicaEffect] = []
        replicas = self._local.partitions
        # A delayed request may name a replica that has been dropped since.
        available = [partition for partition in request.partitions if partition in replicas]
        for partition in available:
            rows = tuple(replicas[partition].rows.values())
            effects.append(SendToMember(sender, Rows(request.view, self._state.next_seq(), partition, rows)))
        return effects

    def assemble(self, part: Rows, sender: str) -> Replica | None:
        """Add a part to the copy that is arriving from a peer. Return the replica if it is now whole."""
        peer = self._state.peers[sender]
        if part.seq <= peer.last_applied_seq:
            return None  # a delayed copy must not overwrite newer rows
        if part.is_first:
            self._arriving[sender] = _PartialCopy(part.seq, Replica())
        copy = self._arriving.get(sender)
        if copy is None or copy.seq != part.seq or len(copy.replica.rows) != part.before:
            return None  # a part is missing, so the partition is going to be fetched again
        for row in part.rows:
            copy.replica.put(row)
        if not part.is_last:
            return None
        del self._arriving[sender]
        peer.last_applied_seq = part.seq
        return copy.replica

    def discard_unfinished(self) -> None:
        """Have the unfinished copies freed in batches. Their view has ended, so no further part is accepted."""
        self._local.discarded += [copy.replica for copy in self._arriving.values()]

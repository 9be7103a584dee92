"""The leader's side of replication, once it has a complete replica: it syncs its followers, and sends them its writes.

To *sync* a follower, the leader sends its replica's digest. The follower fetches the rows if its own digest differs,
and then answers `InSync`. It accepts no writes before that, so the leader withholds them.

A write is *committed* once every follower has acknowledged it. Members that held the partition in an earlier view keep
their replicas until all followers are in sync, so that the number of copies does not fall during the hand-over.
"""

from collections import deque
from collections.abc import Iterable

from ..messages import BATCH, Digests, Forget, InSync, Put, PutAck, Safe, WatchAmendment
from ..rows import RegistryRow, RowId
from ..watch_log import changes_between
from .effects import Committed, ReplicaEffect, SendToMember
from .local_replicas import LocalReplicas
from .view_state import ReplicationPeer, ReplicationState


class ReplicatedWrites:
    """Keeps the followers of one leader up to date, in one view."""

    def __init__(self, state: ReplicationState, local: LocalReplicas) -> None:
        self._state = state
        self._local = local

    # ---- syncing followers -----------------------------------------------------------------------

    def start_sync(self, partitions: list[int]) -> list[SendToMember]:
        """Send each follower the digests of newly acquired partitions. It counts as out of sync until it answers."""
        by_follower: dict[str, list[int]] = {}
        for partition in partitions:
            followers = self._state.followers(partition)
            self._state.led[partition].out_of_sync = set(followers)
            for node in followers:
                by_follower.setdefault(node, []).append(partition)
        digests = [self._send_digests(node, followed) for node, followed in sorted(by_follower.items())]
        # A partition without followers is fully replicated already.
        return digests + self.release_former_holders(partitions)

    def repeat_digests(self, node: str) -> list[SendToMember]:
        """Send the digests again to a follower that has not confirmed them, since a message may be lost."""
        partitions = sorted(self._out_of_sync_on(node))
        return [self._send_digests(node, partitions)] if partitions else []

    def _send_digests(self, node: str, partitions: list[int]) -> SendToMember:
        """Ask a follower to compare its replicas of these partitions with the leader's."""
        digests = {partition: self._local.partitions[partition].digest for partition in partitions}
        return SendToMember(node, Digests(self._state.view_number, digests))

    def _out_of_sync_on(self, node: str) -> list[int]:
        """Return the partitions for which a follower has yet to answer `InSync`."""
        return [partition for partition, led in self._state.led.items() if node in led.out_of_sync]

    def on_in_sync(self, message: InSync, sender: str) -> list[ReplicaEffect]:
        """Record that a follower is in sync, and queue the writes that were withheld from it."""
        synced: list[int] = []
        for partition in message.partitions:
            led = self._state.led.get(partition)
            if led is None or sender not in led.out_of_sync:
                continue  # a repeated answer
            led.out_of_sync.remove(sender)
            synced.append(partition)
            self._state.peers[sender].unsent_writes.extend(led.withheld)
            if not led.out_of_sync:
                led.withheld.clear()
        return [*self.release_former_holders(synced)]

    def release_former_holders(self, partitions: Iterable[int]) -> list[SendToMember]:
        """Tell former holders that they may drop those of these partitions that all current holders have."""
        state = self._state
        droppable: dict[str, list[int]] = {}
        for partition in partitions:
            led = state.led[partition]
            if led.is_acquired and not led.out_of_sync:
                former_holders = led.offers.keys() - state.holders(partition)
                for node in former_holders:
                    droppable.setdefault(node, []).append(partition)
        return [SendToMember(node, Safe(state.view_number, tuple(droppable[node]))) for node in sorted(droppable)]

    def on_excluded(self, node: str, peer: ReplicationPeer) -> list[ReplicaEffect]:
        """Complete the syncs and writes that waited only for a peer that was just excluded because of a certificate.

        It can acknowledge nothing, so it no longer counts as a follower. Writes commit with one copy fewer instead of
        waiting for the rest of the view. The caller has already removed `peer` from the state.
        """
        partitions = self._out_of_sync_on(node)
        for partition in partitions:
            self._state.led[partition].out_of_sync.remove(node)
        return [*self.release_former_holders(partitions), *self._commit_if_acknowledged(peer.unacknowledged)]

    # ---- writing ---------------------------------------------------------------------------------

    def write(self, row: RegistryRow) -> list[Committed]:
        """Store a row, and queue it for the followers. Without followers, it is committed at once."""
        led = self._state.led[row.partition]
        assert led.is_acquired, "only the leader of an acquired partition writes"
        amendment = self._amendment_for(row)
        self._local.partitions[row.partition].put(row)
        followers = self._state.followers(row.partition)
        for node in followers:
            peer = self._state.peers[node]
            peer.amendments.pop(row.id, None)
            if amendment is not None and row.id not in peer.unacknowledged and node not in led.out_of_sync:
                peer.amendments[row.id] = amendment
            peer.unacknowledged[row.id] = row.version
            if node in led.out_of_sync:
                led.withheld[row.id] = None
            else:
                peer.unsent_writes.append(row.id)
        return [] if followers else [Committed(row.id, row.version)]

    def _amendment_for(self, row: RegistryRow) -> WatchAmendment | None:
        """Return how the watches of a row that is about to be written differ from the stored ones, if that is known."""
        stored = self._local.row(row.id)
        if stored is None:
            return None
        changes = changes_between(stored.notes.watching, row.notes.watching)
        return None if changes is None else WatchAmendment(stored.version, changes)

    def forget(self, row: RegistryRow) -> None:
        """Delete a row whose end is committed, and queue the deletion for the followers.

        The deletion is sent only once. A follower that misses it keeps a row that is marked as ended, which is safe.
        """
        self._local.partitions[row.partition].drop(row.id)
        for node in self._state.followers(row.partition):
            self._state.peers[node].unsent_deletions.append((row.id, row.version))

    def requeue_unacknowledged(self, node: str) -> None:
        """Queue all writes again that a follower has not acknowledged, since a message may be lost."""
        peer = self._state.peers[node]
        peer.unsent_writes = deque(peer.unacknowledged)

    @property
    def has_unsent(self) -> bool:
        """Whether any write waits for another `flush`."""
        return any(peer.unsent_writes for peer in self._state.peers.values())

    def flush(self) -> list[SendToMember]:
        """Send each follower its queued deletions, and only one batch of writes, so that each call is short."""
        state = self._state
        effects: list[SendToMember] = []
        for node, peer in state.peers.items():
            if peer.unsent_writes and (rows := self._take_batch(node)):
                amendments = {row.id: peer.amendments.pop(row.id) for row in rows if row.id in peer.amendments}
                effects.append(SendToMember(node, Put(state.view_number, state.next_seq(), rows, amendments)))
            if peer.unsent_deletions:
                effects.append(SendToMember(node, Forget(state.view_number, tuple(peer.unsent_deletions))))
                peer.unsent_deletions.clear()
        return effects

    def _take_batch(self, node: str) -> tuple[RegistryRow, ...]:
        """Take a batch from a follower's queue, and return the latest version of each row that it still needs."""
        peer = self._state.peers[node]
        count = min(len(peer.unsent_writes), BATCH)
        distinct_ids = dict.fromkeys(peer.unsent_writes.popleft() for _ in range(count))
        rows = [self._local.row(row_id) for row_id in distinct_ids if row_id in peer.unacknowledged]
        # `requeue_unacknowledged` also queues withheld writes, which the follower would still ignore.
        return tuple(row for row in rows if row is not None and node not in self._state.led[row.partition].out_of_sync)

    def on_put_ack(self, message: PutAck, sender: str) -> list[ReplicaEffect]:
        """Record a follower's acknowledgements, and commit the writes for which it was the last."""
        unacknowledged = self._state.peers[sender].unacknowledged
        acknowledged: list[RowId] = []
        for row_id, version in message.rows:
            awaited_version = unacknowledged.get(row_id)
            # If the row has been written again, an acknowledgement of its earlier version does not count.
            if awaited_version is not None and version >= awaited_version:
                del unacknowledged[row_id]
                acknowledged.append(row_id)
        return self._commit_if_acknowledged(acknowledged)

    def _commit_if_acknowledged(self, row_ids: Iterable[RowId]) -> list[ReplicaEffect]:
        """Return `Committed` for each of these rows that all followers have acknowledged."""
        effects: list[ReplicaEffect] = []
        for row_id in row_ids:
            row = self._local.row(row_id)
            assert row is not None, "a row is not deleted before it is committed"
            if not self._awaits_acknowledgement(row):
                effects.append(Committed(row_id, row.version))
        return effects

    def _awaits_acknowledgement(self, row: RegistryRow) -> bool:
        """Return whether some follower has yet to acknowledge a row's latest write, which is then not committed."""
        for node in self._state.holders(row.partition):
            peer = self._state.peers.get(node)  # None for the leader itself, and for an excluded member
            if peer is not None and row.id in peer.unacknowledged:
                return True
        return False

"""Rebuilds a partition whose replicas were all lost at once, from the actors that still run.

Each running actor has a copy of its own row. At the start of a view, each member's `Offer` tells a leader in which of
its partitions the member runs actors. If no replica of such a partition is left, the leader collects these actors' rows
before it serves any request. So it never says that a living actor does not exist.

The rows of the actors that were lost too cannot be rebuilt. The effect `RowsLost` therefore tells each member with
surviving actors to repair their supervision trees.
"""

from collections.abc import Iterable

from ..messages import FetchRunning, RunningRows
from ..rows import RegistryRow, RowId
from ..running import RunningActors
from .effects import ReplicaEffect, RowsLost, SendToMember
from .local_replicas import LocalReplicas, Replica
from .view_state import AcquisitionPhase, ReceivedParts, ReplicationState


class Rebuilds:
    """One member's part in the rebuilds of one view, as a host of actors and as a leader."""

    def __init__(self, state: ReplicationState, local: LocalReplicas, running: RunningActors) -> None:
        self._state = state
        self._local = local
        self._running = running
        self._collected: dict[int, dict[RowId, RegistryRow]] = {}
        """The rows so far of each partition that is being rebuilt."""
        self._running_by_leader: dict[str, list[int]] = {}
        for partition in running.partitions():
            self._running_by_leader.setdefault(state.leader_of(partition), []).append(partition)
        # This member sends itself no offer, so its own actors are recorded here.
        self.add_actor_host(state.node_id, self.running_partitions(state.node_id))

    # ---- on a host of actors ---------------------------------------------------------------------

    def running_partitions(self, leader: str) -> tuple[int, ...]:
        """Return a leader's partitions in which this member ran actors when the view began, for the offer to it."""
        return tuple(self._running_by_leader.get(leader, ()))

    def on_fetch_running(self, request: FetchRunning, leader: str) -> list[ReplicaEffect]:
        """Send a rebuilding leader the rows of this member's actors, and report the loss so that trees are repaired."""
        effects: list[ReplicaEffect] = [RowsLost(request.partitions)]
        for partition in request.partitions:
            answer = RunningRows(request.view, self._state.next_seq(), partition, self._running.rows(partition))
            effects.append(SendToMember(leader, answer))
        return effects

    # ---- on the leader ---------------------------------------------------------------------------

    def add_actor_host(self, node: str, partitions: Iterable[int]) -> None:
        """Record that a member runs actors of these partitions, in case they turn out to have no replica."""
        for partition in filter(self._state.leads, partitions):
            led = self._state.ensure_led(partition)
            # A repeated offer must not make a rebuild wait for rows that it already has.
            if led.phase is AcquisitionPhase.AWAITING_OFFERS:
                led.actor_hosts[node] = ReceivedParts()

    def on_excluded(self, node: str) -> None:
        """Let the rebuilds finish without the rows of a peer whose messages are no longer accepted."""
        for led in self._state.led.values():
            led.actor_hosts.pop(node, None)

    def start(self, partitions: list[int]) -> list[ReplicaEffect]:
        """Begin each rebuild with the rows of this member's own actors, and ask the other hosts for theirs."""
        state = self._state
        with_own_actors: list[int] = []
        for partition in partitions:
            led = state.led[partition]
            led.phase = AcquisitionPhase.REBUILDING
            self._collected[partition] = {row.id: row for row in self._running.rows(partition)}
            if state.node_id in led.actor_hosts:
                del led.actor_hosts[state.node_id]
                with_own_actors.append(partition)
        effects: list[ReplicaEffect] = [RowsLost(tuple(with_own_actors))]
        for node in state.peers:
            effects += self._request_rows(node, partitions)
        return effects

    def repeat_request(self, node: str) -> list[SendToMember]:
        """Ask a peer again for the rows that any rebuild lacks, since the request or its answer may be lost."""
        return self._request_rows(node, sorted(self._collected))

    def _request_rows(self, node: str, partitions: list[int]) -> list[SendToMember]:
        """Ask a peer for the rows that the rebuilds of these partitions still need from it, if there are any."""
        wanted = tuple(partition for partition in partitions if node in self._state.led[partition].actor_hosts)
        return [SendToMember(node, FetchRunning(self._state.view_number, wanted))] if wanted else []

    def collect(self, part: RunningRows, sender: str) -> bool:
        """Add a part of a peer's answer to a rebuild. Return whether it completes that answer."""
        led = self._state.led.get(part.partition)
        if led is None or led.phase is not AcquisitionPhase.REBUILDING or sender not in led.actor_hosts:
            return False  # a late answer to a repeated request
        is_next_part = led.actor_hosts[sender] == ReceivedParts(part.seq, row_count=part.before)
        if not part.is_first and not is_next_part:
            return False  # a part is missing, so the rows are going to be requested again
        self._collected[part.partition].update((row.id, row) for row in part.rows)
        if part.is_last:
            del led.actor_hosts[sender]
        else:
            led.actor_hosts[sender] = ReceivedParts(part.seq, row_count=part.before + len(part.rows))
        return part.is_last

    def finish(self, partition: int) -> None:
        """Make the collected rows this member's replica."""
        rows = self._collected.pop(partition).values()
        replica = Replica()
        # The order in which siblings were created is lost. That of their last writes is the closest to it.
        for row in sorted(rows, key=lambda row: row.version):
            replica.put(row)
        self._local.replace(partition, replica)

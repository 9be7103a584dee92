"""One member's replicas of the registry, and the protocol that keeps replicas in sync. No I/O and no clock.

Rows are replicated by partition. The ring consists of the members that host actors and are not leaving. Three members
are a partition's *holders*: the first on the ring is the leader, which alone writes, and the followers are the next two
in other zones, machines or containers, as far as there are any. If any members have the cluster's secret, only they are
on the ring, because rows contain actors' arguments and limited nodes are not trusted. Each replica records the last
view in which it was complete. Of two replicas the later one wins, also for the rows that it lacks. The rules:

* A leader starts from a replica that was complete in the previous view, either its own or an offered one. If there is
  none, it waits for offers from all members and takes the latest. The partition is then *acquired*.
* If no member has a replica, all holders may have been lost at once. Each offer therefore also lists the partitions of
  which its sender runs actors. The leader *rebuilds* such a partition from these actors' own copies of their rows,
  before it acquires it. So it never says that a living actor does not exist.
* The leader then syncs its followers: each one has the same digest or fetches the rows.
* A write is *committed* once every holder in the view has it. Callers get their reply only then.
* A former holder retains its replica until the leader reports that all current holders are in sync.
* No member waits for a peer whose credential is limited or no longer valid (`exclude`).

A committed write survives as long as one of its holders does. Only replicas that were synced in the current view
acknowledge writes, so each of them is complete and is enough to start the next view. An uncommitted write may be lost,
but no caller was told that it succeeded.

The protocol needs no consensus: members already agree on views, and a message is valid only in its own view.

References:
    Terry et al. "Managing Update Conflicts in Bayou". SOSP 1995: anti-entropy.
    Birman, Joseph. "Exploiting Virtual Synchrony in Distributed Systems". SOSP 1987: messages belong to views.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from ...discovery.agreement.spread import Domains, domains_of, far_apart
from ...discovery.member import MACHINE, View
from ...discovery.partitions.ring import HashRing
from ...discovery.partitions.table import PARTITIONS
from ...discovery.reachability import hosts_actors, unreached_ids
from .messages import (
    Digests,
    FetchRows,
    FetchRunning,
    Forget,
    InSync,
    Message,
    Offer,
    OfferAck,
    Put,
    PutAck,
    Rows,
    RunningRows,
    Safe,
)
from .rows import RegistryRow, RowId, Version, partition_of_path
from .running import RunningActors

REPLICAS = 3
"""The number of replicas of each row. A row survives the loss of any two."""

REPEAT = 0.5
"""Seconds until an unanswered message is resent."""

BATCH = 100
"""The most rows in one message. Only a node of release 0.1 gets a whole partition at once."""

EARLY_MAX = 10_000
"""The most messages buffered per sender for views that this member has not installed yet."""

LOSSES_KEPT = 120.0
"""Seconds for which the losses of members count as one event. Those that fail together are removed one by one."""

NEVER = float("inf")


@dataclass(frozen=True, slots=True)
class SendToMember:
    """Effect: send a message to a member."""

    to: str
    message: Message


@dataclass(frozen=True, slots=True)
class Acquired:
    """Effect: this member leads the partition and has a complete replica, so it can serve requests."""

    partition: int


@dataclass(frozen=True, slots=True)
class Committed:
    """Effect: every replica has this version of a row."""

    id: RowId
    version: Version


@dataclass(frozen=True, slots=True)
class RowsLost:
    """Effect: no replica of these partitions is left, and this member runs actors that belong to them."""

    partitions: tuple[int, ...]


ReplicaEffect = SendToMember | Acquired | Committed | RowsLost


@dataclass(slots=True)
class Replica:
    """One member's replica of one partition.

    Attributes:
        complete_in: The number of the last view in which it was synced with the leader; -1 if never.
        rows: The rows by id.
        children: The rows of each supervisor's children, in creation order.
        digest: The XOR of the rows' digests.
    """

    complete_in: int = -1
    rows: dict[RowId, RegistryRow] = field(default_factory=dict[RowId, RegistryRow])
    children: dict[RowId, dict[RowId, RegistryRow]] = field(default_factory=dict[RowId, dict[RowId, RegistryRow]])
    digest: int = 0

    def put(self, row: RegistryRow) -> None:
        """Insert or update a row. An update keeps the row's position among its siblings."""
        old = self.rows.get(row.id)
        if old is not None and old.parent_id == row.parent_id:
            self.digest ^= old.digest
        elif old is not None:
            self.drop(row.id)
        self.rows[row.id] = row
        self.digest ^= row.digest
        if (parent := row.parent_id) is not None:
            self.children.setdefault(parent, {})[row.id] = row

    def drop(self, row_id: RowId) -> None:
        """Delete a row."""
        self.unlink(self.rows.pop(row_id))

    def unlink(self, row: RegistryRow) -> None:
        """Take a row that has left `rows` out of the digest and of its parent's children."""
        self.digest ^= row.digest
        parent = row.parent_id
        if parent is not None:
            siblings = self.children[parent]
            del siblings[row.id]
            if not siblings:
                del self.children[parent]


@dataclass(slots=True)
class _Lead:
    """The leader's record of the other replicas of one partition."""

    offers: dict[str, tuple[int, int]] = field(default_factory=dict[str, tuple[int, int]])
    fetching: str | None = None
    is_acquired: bool = False
    out_of_sync: set[str] = field(default_factory=set[str])
    withheld: dict[RowId, None] = field(default_factory=dict[RowId, None])
    """The rows that were written while a follower was out of sync."""
    runners: dict[str, tuple[int, int]] = field(default_factory=dict[str, tuple[int, int]])
    """The members that run actors of the partition, until all their rows have arrived for a rebuild.

    Each has the sequence number of the `RunningRows` that is arriving in parts, and the number of its rows so far.
    """
    rebuilt: dict[RowId, RegistryRow] | None = None
    """The rows that a rebuild has collected; None unless one is in progress."""


def _holders_on(ring: HashRing, domains: Mapping[str, Domains], partition: int) -> tuple[str, ...]:
    lined_up = ring.successors(partition, len(ring.nodes))
    return tuple(far_apart(lined_up, domains, REPLICAS) if domains else lined_up[:REPLICAS])


@dataclass(frozen=True, slots=True)
class _BeforeLoss:
    """A view that ended with the loss of a member on its ring, and the time of that."""

    at: float
    view: View
    ring: HashRing
    domains: Mapping[str, Domains]

    def without_holders(self, view: View, latest: set[str]) -> list[int]:
        """Return the partitions that have lost the last of their holders of then with the `latest` departures."""
        gone = _gone(self.view, view)
        ring = self.ring
        if len(gone.intersection(ring.nodes)) < min(REPLICAS, len(ring.nodes)):
            return []
        leaderless = (partition for partition in range(PARTITIONS) if ring.owners[partition] in gone)
        held = ((partition, _holders_on(ring, self.domains, partition)) for partition in leaderless)
        return [partition for partition, holders in held if gone.issuperset(holders) and latest.intersection(holders)]


def _gone(earlier: View, later: View) -> set[str]:
    staying = {member.identity for member in later.members}
    return {member.id for member in earlier.members if member.identity not in staying}


class Replicas:
    """All replicas on one member, and its state in the replication protocol."""

    def __init__(self, node_id: str) -> None:
        self._me = node_id
        self.running = RunningActors()
        """The actors on this member. The caller keeps this index up to date."""
        self.partitions: dict[int, Replica] = {}
        self._discarded: list[Replica] = []
        """Replicas that `flush` empties bit by bit, because freeing many rows takes long."""
        self.clear()

    def clear(self) -> None:
        """Drop all state, when this node's incarnation ends or it joins another generation."""
        self.view: View | None = None
        self._discarded += self.partitions.values()
        self.partitions = {}
        self._ring: HashRing | None = None
        self._domains: dict[str, Domains] = {}
        """Where each member runs. Empty beside a node of 0.3 or earlier, which takes the next two as followers."""
        self._losses: list[_BeforeLoss] = []
        self._early: dict[str, deque[Message]] = {}
        self._repeat_at = NEVER
        self._answered_at: dict[str, float] = {}
        self._start_over(())

    def _start_over(self, others: tuple[str, ...]) -> None:
        """Reset what is valid only in one view, in which these other members take part in the protocol."""
        self._holders: dict[int, tuple[str, ...]] = {}
        self._leads: dict[int, _Lead] = {}
        self._offered_by: set[str] = set()
        self._running_by_leader: dict[str, list[int]] = {}
        """The partitions of which this member ran actors when the view began."""
        self._unacked_offers = set(others)
        self._pending: dict[str, dict[RowId, Version]] = {node: {} for node in others}
        """The unacknowledged writes for each of the others."""
        self._unsent: dict[str, deque[RowId]] = {node: deque() for node in others}
        self._arriving: dict[str, tuple[int, Replica]] = {}
        """By sender: the sequence number of `Rows` that arrive in parts, and the rows so far."""
        self._forgotten: dict[str, list[tuple[RowId, Version]]] = {node: [] for node in others}
        self._seq = 0
        self._last_seq: dict[str, int] = {}

    # ---- queries ---------------------------------------------------------------------------------

    @property
    def _number(self) -> int:
        assert self.view is not None, "nothing is acquired or sent without a view"
        return self.view.number

    def holders(self, partition: int) -> tuple[str, ...]:
        """Return the ids of the members that replicate a partition, leader first."""
        found = self._holders.get(partition)
        if found is None:
            assert self._ring is not None, "the ring needs a view"
            found = self._holders[partition] = _holders_on(self._ring, self._domains, partition)
        return found

    def note_losses(self, view: View, now: float) -> frozenset[int]:
        """Return the partitions whose rows may be lost in the next view. Call this before `install`.

        The holders that have replaced a lost one may have no copy yet. So the holders of recent views count too.
        """
        if self.view is None or self._ring is None or self.view.lineage != view.lineage:
            return frozenset()
        self._losses = [loss for loss in self._losses if now - loss.at < LOSSES_KEPT]
        if not (latest := _gone(self.view, view)):
            return frozenset()
        if latest.intersection(self._ring.nodes):
            self._losses.append(_BeforeLoss(now, self.view, self._ring, self._domains))
        return frozenset(partition for loss in self._losses for partition in loss.without_holders(view, latest))

    def leads(self, partition: int) -> bool:
        """Return whether this member leads a partition."""
        return self._ring is not None and self.holders(partition)[0] == self._me

    def is_acquired(self, partition: int) -> bool:
        """Return whether this member leads a partition and has a complete replica of it."""
        lead = self._leads.get(partition)
        return lead is not None and lead.is_acquired

    def row(self, row_id: RowId) -> RegistryRow | None:
        """Return the row of an actor, if this member has it."""
        replica = self.partitions.get(partition_of_path(row_id[1]))
        return None if replica is None else replica.rows.get(row_id)

    def awaited(self, row_id: RowId) -> tuple[str, ...]:
        """Return the sorted ids of the members that a row led here is waiting for. Used in error messages."""
        lead = self._leads.get(partition_of_path(row_id[1]))
        if lead is None:
            return ()
        if lead.fetching is not None:
            return (lead.fetching,)
        if lead.rebuilt is not None:
            return tuple(sorted(lead.runners))
        if not lead.is_acquired:
            return tuple(node for node in self._pending if node not in self._offered_by)
        return tuple(node for node in self._pending if row_id in self._pending[node])

    @property
    def is_clear(self) -> bool:
        """Whether this member has no replica left to hand over."""
        return all(self._me in self.holders(partition) for partition in self.partitions)

    # ---- the view --------------------------------------------------------------------------------

    def install(self, view: View, now: float) -> list[ReplicaEffect]:
        """Apply a new view, which must include this member."""
        self.view = view
        unreached = unreached_ids(view)
        hosting = [one for one in view.members if hosts_actors(one) and one.id not in unreached] or list(view.members)
        # Prefer a member that hosts no actors to a member that may be limited.
        trusted = [member for member in hosting if member.has_secret] or [one for one in view.members if one.has_secret]
        eligible = trusted or hosting
        ids = sorted({member.id for member in (*hosting, *eligible)})
        self._ring = HashRing([member.id for member in eligible if not member.leaving] or [one.id for one in eligible])
        are_placed = all(MACHINE in member.features for member in view.members)
        self._domains = {member.id: domains_of(member) for member in eligible} if are_placed else {}
        # Members that neither host actors nor hold replicas take no part in the protocol.
        others = tuple(node for node in ids if node != self._me) if self._me in ids else ()
        self._discarded += [replica for _, replica in self._arriving.values()]
        self._start_over(others)
        self._answered_at = {node: at for node, at in self._answered_at.items() if node in self._pending}
        self._repeat_at = now + REPEAT
        for partition in self.running.partitions():
            self._running_by_leader.setdefault(self.holders(partition)[0], []).append(partition)
        self._add_runner(self._me, self._running_by_leader.get(self._me, ()))
        effects = [SendToMember(node, self._offer(node)) for node in others]
        for partition in sorted(self.partitions):
            if self.leads(partition):
                self._lead(partition)
        early = self._early
        self._early = {}
        answers = [self.receive(message, node, now) for node in sorted(early) for message in early[node]]
        return [*effects, *self._acquire_all(), *(effect for some in answers for effect in some)]

    def exclude(self, node: str) -> list[ReplicaEffect]:
        """Stop waiting, in this view, for a member whose credential is limited or no longer valid."""
        pending = self._pending.pop(node, None)
        if pending is None:
            return []
        del self._unsent[node], self._forgotten[node]
        self._offered_by.discard(node)
        for lead in self._leads.values():
            lead.runners.pop(node, None)
        unsynced = [partition for partition, lead in self._leads.items() if node in lead.out_of_sync]
        for partition in unsynced:
            self._leads[partition].out_of_sync.discard(node)
        return [*self._tell_safe(unsynced), *self._committed(pending), *self._acquire_all()]

    def _followers(self, partition: int) -> list[str]:
        """Return the other holders of a partition that this member leads."""
        return [node for node in self.holders(partition) if node in self._pending]

    def _offer(self, node: str) -> Offer:
        return Offer(
            self._number,
            {
                partition: (replica.complete_in, replica.digest)
                for partition, replica in sorted(self.partitions.items())
                if self.holders(partition)[0] == node
            },
            tuple(self._running_by_leader.get(node, ())),
        )

    def lead(self, partition: int) -> list[ReplicaEffect]:
        """Acquire a partition that this member leads, now or once the necessary offers have arrived."""
        self._lead(partition)
        return self._acquire([partition])

    def _lead(self, partition: int) -> _Lead:
        return self._leads.setdefault(partition, _Lead())

    def _acquire_all(self) -> list[ReplicaEffect]:
        return self._acquire(sorted(partition for partition, lead in self._leads.items() if not lead.is_acquired))

    def _acquire(self, partitions: Iterable[int]) -> list[ReplicaEffect]:
        """Acquire the partitions that are complete here, and fetch those for which a peer has a newer replica."""
        before = self._number - 1
        has_all_offers = len(self._offered_by) == len(self._pending)
        fetches: dict[str, list[int]] = {}
        acquired: list[int] = []
        lost: list[int] = []
        for partition in partitions:
            lead = self._leads[partition]
            if lead.is_acquired or lead.fetching is not None:
                continue
            replica = self.partitions.get(partition) or Replica()
            best = max([replica.complete_in, *(complete_in for complete_in, _ in lead.offers.values())])
            if (best < 0 or best < before) and not has_all_offers:
                continue
            if best < 0 and lead.runners:
                if lead.rebuilt is None:
                    lost.append(partition)
                continue
            if lead.rebuilt is not None:
                self._finish_rebuild(partition, lead.rebuilt)
            if replica.complete_in < best:
                node = min(node for node, (complete_in, _) in lead.offers.items() if complete_in == best)
                if lead.offers[node][1] != replica.digest:
                    lead.fetching = node
                    fetches.setdefault(node, []).append(partition)
                    continue
            acquired.append(partition)
        effects: list[ReplicaEffect] = [
            SendToMember(node, FetchRows(self._number, tuple(wanted))) for node, wanted in sorted(fetches.items())
        ]
        return [*effects, *self._begin(acquired), *self._start_rebuilds(lost)]

    def _begin(self, partitions: list[int]) -> list[ReplicaEffect]:
        """Mark complete partitions as acquired, and send their digests to the followers."""
        digests: dict[str, dict[int, int]] = {}
        for partition in partitions:
            lead = self._leads[partition]
            replica = self.partitions.setdefault(partition, Replica())
            lead.is_acquired = True
            replica.complete_in = self._number
            lead.out_of_sync = set(self._followers(partition))
            for node in lead.out_of_sync:
                digests.setdefault(node, {})[partition] = replica.digest
        return [
            *(SendToMember(node, Digests(self._number, found)) for node, found in sorted(digests.items())),
            *self._tell_safe(partitions),
            *(Acquired(partition) for partition in partitions),
        ]

    def _tell_safe(self, partitions: Iterable[int]) -> list[SendToMember]:
        """Tell the former holders of these partitions which of them are fully replicated."""
        safe: dict[str, list[int]] = {}
        for partition in partitions:
            lead = self._leads[partition]
            if lead.is_acquired and not lead.out_of_sync:
                for node in lead.offers.keys() - set(self.holders(partition)):
                    safe.setdefault(node, []).append(partition)
        return [SendToMember(node, Safe(self._number, tuple(found))) for node, found in sorted(safe.items())]

    # ---- rebuilding lost partitions --------------------------------------------------------------

    def _add_runner(self, node: str, partitions: Iterable[int]) -> None:
        """Record that a member runs actors of these partitions, in case they turn out to have no replica."""
        for partition in filter(self.leads, partitions):
            lead = self._lead(partition)
            if not lead.is_acquired and lead.rebuilt is None:
                lead.runners[node] = 0, 0

    def _start_rebuilds(self, partitions: list[int]) -> list[ReplicaEffect]:
        """Take the rows of this member's own actors, and ask the other members that run some for theirs."""
        if not partitions:
            return []
        own: list[int] = []
        for partition in partitions:
            lead = self._leads[partition]
            lead.rebuilt = {row.id: row for row in self.running.rows(partition)}
            if lead.runners.pop(self._me, None) is not None:
                own.append(partition)
        requests = [request for node in self._pending for request in self._fetch_running(node, partitions)]
        return [RowsLost(tuple(own)), *requests, *self._acquire(partitions)]

    def _fetch_running(self, node: str, partitions: Iterable[int]) -> list[SendToMember]:
        """Ask a member for the rows that the rebuilds of these partitions still need from it, if there are any."""
        leads = self._leads
        wanted = [one for one in partitions if leads[one].rebuilt is not None and node in leads[one].runners]
        return [SendToMember(node, FetchRunning(self._number, tuple(wanted)))] if wanted else []

    def _send_running(self, partitions: tuple[int, ...], leader: str) -> list[ReplicaEffect]:
        """Answer `FetchRunning` with the rows of this member's actors."""
        effects: list[ReplicaEffect] = [RowsLost(partitions)]
        for partition in partitions:
            self._seq += 1
            effects.append(
                SendToMember(leader, RunningRows(self._number, self._seq, partition, self.running.rows(partition)))
            )
        return effects

    def _collect(self, message: RunningRows, sender: str) -> list[ReplicaEffect]:
        """Add a member's rows to a rebuild, and acquire the partition if no others are missing."""
        lead = self._leads.get(message.partition)
        if lead is None or lead.rebuilt is None or sender not in lead.runners:
            return []
        if message.before and lead.runners[sender] != (message.seq, message.before):
            return []  # a part is missing, so the rows are going to be fetched again
        lead.rebuilt.update((row.id, row) for row in message.rows)
        if message.after:
            lead.runners[sender] = message.seq, message.before + len(message.rows)
            return []
        del lead.runners[sender]
        return self._acquire([message.partition])

    def _finish_rebuild(self, partition: int, rows: Mapping[RowId, RegistryRow]) -> None:
        """Make the collected rows this member's replica. Siblings are put in the order in which they were written."""
        self._leads[partition].rebuilt = None
        self._discard(partition)
        replica = self.partitions[partition] = Replica()
        for row in sorted(rows.values(), key=lambda row: row.version):
            replica.put(row)

    # ---- messages --------------------------------------------------------------------------------

    def receive(self, message: Message, sender: str, now: float) -> list[ReplicaEffect]:
        """Handle a message from another member."""
        view = self.view
        if view is None or message.view > view.number:
            early = self._early.setdefault(sender, deque(maxlen=EARLY_MAX))  # the sender repeats dropped messages
            early.append(message)
            return []
        if isinstance(message, OfferAck | Rows | InSync | PutAck):
            self._answered_at[sender] = now
        if message.view != view.number or sender not in self._pending:
            return []
        match message:
            case Offer():
                return self._offered(message, sender)
            case OfferAck():
                self._unacked_offers.discard(sender)
                return []
            case Safe(_, partitions):
                for partition in partitions:
                    if self._me not in self.holders(partition):
                        self._discard(partition)
                return []
            case Digests():
                return self._compare(message, sender)
            case FetchRunning(_, partitions):
                return self._send_running(partitions, sender)
            case RunningRows():
                return self._collect(message, sender)
            case FetchRows(_, partitions):
                return [self._snapshot(partition, sender) for partition in partitions if partition in self.partitions]
            case Rows():
                return self._replace(message, sender)
            case InSync(_, partitions):
                return self._on_in_sync(partitions, sender)
            case Put():
                return self._put(message, sender)
            case PutAck(_, rows):
                return self._on_put_ack(rows, sender)
            case _:
                for row_id, version in message.rows:
                    row = self.row(row_id)
                    if row is not None and row.ended is not None and row.version == version:
                        self.partitions[row.partition].drop(row.id)
                return []

    def _discard(self, partition: int) -> None:
        if partition in self.partitions:
            self._discarded.append(self.partitions.pop(partition))

    def _offered(self, message: Offer, sender: str) -> list[ReplicaEffect]:
        self._offered_by.add(sender)
        self._add_runner(sender, message.running)
        led = list(filter(self.leads, message.replicas))
        for partition in led:
            self._lead(partition).offers[sender] = message.replicas[partition]
        safe = [send for send in self._tell_safe(led) if send.to == sender]
        return [SendToMember(sender, OfferAck(message.view)), *safe, *self._acquire_all()]

    def _snapshot(self, partition: int, node: str) -> SendToMember:
        self._seq += 1
        return SendToMember(
            node, Rows(self._number, self._seq, partition, tuple(self.partitions[partition].rows.values()))
        )

    def _compare(self, message: Digests, sender: str) -> list[ReplicaEffect]:
        """Compare the leader's digests with the local replicas, and fetch the partitions that differ."""
        same: list[int] = []
        other: list[int] = []
        for partition, digest in message.digests.items():
            if self.holders(partition)[0] != sender:
                continue
            replica = self.partitions.setdefault(partition, Replica())
            if replica.complete_in == message.view or replica.digest == digest:
                replica.complete_in = message.view
                same.append(partition)
            else:
                other.append(partition)
        effects: list[ReplicaEffect] = []
        if same:
            effects.append(SendToMember(sender, InSync(message.view, tuple(same))))
        if other:
            effects.append(SendToMember(sender, FetchRows(message.view, tuple(other))))
        return effects

    def _replace(self, message: Rows, sender: str) -> list[ReplicaEffect]:
        """Replace a replica with rows from its leader, or with rows that this member fetched as the new leader."""
        partition = message.partition
        lead = self._leads.get(partition)
        is_mine = lead is not None and lead.fetching == sender
        replica = self.partitions.get(partition)
        is_theirs = replica is not None and replica.complete_in < message.view and self.holders(partition)[0] == sender
        if not (is_mine or is_theirs) or message.seq <= self._last_seq.get(sender, 0):
            return []
        if not message.before:
            self._arriving[sender] = message.seq, Replica()
        seq, replica = self._arriving.get(sender, (0, None))
        if replica is None or (seq, len(replica.rows)) != (message.seq, message.before):
            return []  # a part is missing, so the partition is going to be fetched again
        for row in message.rows:
            replica.put(row)
        if message.after:
            return []
        del self._arriving[sender]
        self._last_seq[sender] = message.seq
        self._discard(partition)
        self.partitions[partition] = replica
        if lead is not None:
            lead.fetching = None
            return self._begin([partition])
        replica.complete_in = message.view
        return [SendToMember(sender, InSync(message.view, (partition,)))]

    def _on_in_sync(self, partitions: Iterable[int], sender: str) -> list[ReplicaEffect]:
        """Record that a follower is in sync, and queue the pending writes for it."""
        synced: list[int] = []
        for partition in partitions:
            lead = self._leads.get(partition)
            if lead is not None and sender in lead.out_of_sync:
                lead.out_of_sync.discard(sender)
                synced.append(partition)
                self._unsent[sender].extend(lead.withheld)
                if not lead.out_of_sync:
                    lead.withheld.clear()
        return [*self._tell_safe(synced)]

    # ---- writing ---------------------------------------------------------------------------------

    def write(self, row: RegistryRow) -> list[ReplicaEffect]:
        """Write a row as its leader. `flush` sends the row, and `Committed` follows once all replicas have it."""
        partition = row.partition
        lead = self._leads[partition]
        assert lead.is_acquired, "only the leader of a acquired partition writes"
        self.partitions[partition].put(row)
        others = self._followers(partition)
        for node in others:
            self._pending[node][row.id] = row.version
            if node in lead.out_of_sync:
                lead.withheld[row.id] = None
            else:
                self._unsent[node].append(row.id)
        return [] if others else [Committed(row.id, row.version)]

    def forget(self, row: RegistryRow) -> None:
        """Delete an ended row from all replicas. Its end must be committed."""
        self.partitions[row.partition].drop(row.id)
        for node in self._followers(row.partition):
            self._forgotten[node].append((row.id, row.version))

    @property
    def has_work(self) -> bool:
        """Whether `flush` has more to do."""
        return bool(self._discarded) or any(self._unsent.values())

    def _free_some(self) -> None:
        for _ in range(BATCH):
            replica = self._discarded[-1]
            if not replica.rows:
                self._discarded.pop()
                return
            replica.unlink(replica.rows.popitem()[1])

    def flush(self) -> list[SendToMember]:
        """Return the messages for the deletions since the last flush, and one batch of writes for each member."""
        if self._discarded:
            self._free_some()
        effects: list[SendToMember] = []
        for node, unsent in self._unsent.items():
            if unsent:
                batch = dict.fromkeys([unsent.popleft() for _ in range(min(len(unsent), BATCH))])
                found = [self.row(row_id) for row_id in batch if row_id in self._pending[node]]
                if rows := [row for row in found if row and node not in self._leads[row.partition].out_of_sync]:
                    self._seq += 1
                    effects.append(SendToMember(node, Put(self._number, self._seq, tuple(rows))))
            if self._forgotten[node]:
                effects.append(SendToMember(node, Forget(self._number, tuple(self._forgotten[node]))))
                self._forgotten[node] = []
        return effects

    def _put(self, message: Put, sender: str) -> list[ReplicaEffect]:
        is_new = message.seq > self._last_seq.get(sender, 0)
        if is_new:
            self._last_seq[sender] = message.seq
        stored: list[tuple[RowId, Version]] = []
        for row in message.rows:
            replica = self.partitions.get(row.partition)
            if replica is None or replica.complete_in != message.view or self.holders(row.partition)[0] != sender:
                continue
            known = replica.rows.get(row.id)
            if is_new and (known is None or known.version < row.version):
                replica.put(row)
                known = row
            if known is not None and known.version >= row.version:
                stored.append((row.id, known.version))
        return [SendToMember(sender, PutAck(message.view, tuple(stored)))] if stored else []

    def _on_put_ack(self, rows: Iterable[tuple[RowId, Version]], sender: str) -> list[ReplicaEffect]:
        pending = self._pending[sender]
        return self._committed(
            row_id
            for row_id, version in rows
            if pending.get(row_id, version) <= version and pending.pop(row_id, None) is not None
        )

    def _committed(self, row_ids: Iterable[RowId]) -> list[ReplicaEffect]:
        """Return `Committed` for each of these rows that all followers have acknowledged."""
        effects: list[ReplicaEffect] = []
        for row_id in row_ids:
            row = self.row(row_id)
            assert row is not None, "a row is not deleted before it is committed"
            if not any(row_id in self._pending.get(node, ()) for node in self.holders(row.partition)):
                effects.append(Committed(row_id, row.version))
        return effects

    # ---- time ------------------------------------------------------------------------------------

    def tick(self, now: float) -> list[ReplicaEffect]:
        """Resend unanswered messages."""
        if self.view is None or now < self._repeat_at:
            return []
        self._repeat_at = now + REPEAT
        effects: list[ReplicaEffect] = []
        for node in self._pending:
            if now - self._answered_at.get(node, -NEVER) < REPEAT:
                continue  # the peer is making progress, and duplicates would slow it down
            offer = self._offer(node)
            is_needed = any(self._me not in self.holders(partition) for partition in offer.replicas)
            if node in self._unacked_offers or is_needed:
                effects.append(SendToMember(node, offer))
            fetching = [partition for partition, lead in sorted(self._leads.items()) if lead.fetching == node]
            if fetching:
                effects.append(SendToMember(node, FetchRows(self._number, tuple(fetching))))
            effects += self._fetch_running(node, sorted(self._leads))
            out_of_sync = [partition for partition, lead in sorted(self._leads.items()) if node in lead.out_of_sync]
            if out_of_sync:
                digests = {partition: self.partitions[partition].digest for partition in out_of_sync}
                effects.append(SendToMember(node, Digests(self._number, digests)))
            self._unsent[node] = deque(self._pending[node])
        return [*effects, *self.flush()]

    def next_deadline(self) -> float:
        """Return the latest time for the next call of `tick`."""
        return self._repeat_at

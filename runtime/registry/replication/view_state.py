"""The state of replication that is valid in one view only. Each view starts with a new `ReplicationState`.

In every view, a partition that this member leads goes through these phases::

    AWAITING_OFFERS ---- this member's replica is up to date ----------------> ACQUIRED
          |------------- a peer has a newer replica --------> FETCHING ------> ACQUIRED
          '------------- no replica is left, but actors run -> REBUILDING ---> ACQUIRED
"""

import enum
from collections import deque
from dataclasses import dataclass, field
from typing import NamedTuple

from ....discovery.member import View
from ..messages import WatchAmendment
from ..rows import RowId, Version
from .holders import HolderRing


class AcquisitionPhase(enum.Enum):
    """How far a partition's leader is in getting a complete replica. It may write only when the phase is ACQUIRED."""

    AWAITING_OFFERS = enum.auto()
    FETCHING = enum.auto()
    REBUILDING = enum.auto()
    ACQUIRED = enum.auto()


class OfferedReplica(NamedTuple):
    """A peer's replica, as its `Offer` describes it. The fields are those of `Replica`."""

    complete_in: int
    digest: int


class ReceivedParts(NamedTuple):
    """The progress of a message that arrives in parts: its sequence number, and how many of its rows have arrived."""

    seq: int = 0
    row_count: int = 0


@dataclass(slots=True)
class LedPartition:
    """The leader's record of one partition.

    Attributes:
        phase: How far it is acquired.
        offers: The replicas that peers have offered, by peer.
        fetching_from: The peer with the newest replica while the phase is FETCHING; otherwise None.
        actor_hosts: The members that run actors of the partition, and whose rows a rebuild would still need.
        out_of_sync: Once it is acquired, the followers that have not confirmed that their replica equals the leader's.
        withheld: An ordered set of the rows that were written while a follower was out of sync.
    """

    phase: AcquisitionPhase = AcquisitionPhase.AWAITING_OFFERS
    offers: dict[str, OfferedReplica] = field(default_factory=dict[str, OfferedReplica])
    fetching_from: str | None = None
    actor_hosts: dict[str, ReceivedParts] = field(default_factory=dict[str, ReceivedParts])
    out_of_sync: set[str] = field(default_factory=set[str])
    withheld: dict[RowId, None] = field(default_factory=dict[RowId, None])

    @property
    def is_acquired(self) -> bool:
        """Whether the leader has a complete replica, and so may write."""
        return self.phase is AcquisitionPhase.ACQUIRED


@dataclass(slots=True)
class ReplicationPeer:
    """This member's record of another member that takes part in replication.

    Attributes:
        has_offered: Whether its `Offer` has arrived.
        has_acknowledged_offer: Whether it has acknowledged this member's `Offer`.
        last_applied_seq: The sequence number of its latest `Put` or `Rows` that was applied. Lower ones are outdated.
        unacknowledged: The latest version of each row that was written here, and that it has yet to acknowledge.
        unsent_writes: The rows to send to it next.
        amendments: For some of those, the changes to the watches that it has. A repeated write is sent whole.
        unsent_deletions: The deleted rows of which it has yet to be told.
    """

    has_offered: bool = False
    has_acknowledged_offer: bool = False
    last_applied_seq: int = 0
    unacknowledged: dict[RowId, Version] = field(default_factory=dict[RowId, Version])
    unsent_writes: deque[RowId] = field(default_factory=deque[RowId])
    amendments: dict[RowId, WatchAmendment] = field(default_factory=dict[RowId, WatchAmendment])
    unsent_deletions: list[tuple[RowId, Version]] = field(default_factory=list[tuple[RowId, Version]])


class ReplicationState:
    """The records that all parts of the protocol share on one member, in one view."""

    def __init__(self, node_id: str, view: View) -> None:
        self.node_id = node_id
        self.view_number = view.number
        self.ring = HolderRing(view)
        self.peers: dict[str, ReplicationPeer] = {}
        """The other participants, sorted by id, except excluded ones. Empty if this member takes no part."""
        if node_id in self.ring.participants:
            self.peers = {node: ReplicationPeer() for node in self.ring.participants if node != node_id}
        self.led: dict[int, LedPartition] = {}
        """The partitions that this member leads. One gets a record only when a replica, actor or request needs it."""
        self._holders: dict[int, tuple[str, ...]] = {}
        self._last_seq = 0

    def holders(self, partition: int) -> tuple[str, ...]:
        """Return the ids of the members that replicate a partition, leader first. Cached, since each write asks."""
        holders = self._holders.get(partition)
        if holders is None:
            holders = self._holders[partition] = self.ring.holders(partition)
        return holders

    def leader_of(self, partition: int) -> str:
        """Return the id of the only member that may write to a partition."""
        return self.holders(partition)[0]

    def leads(self, partition: int) -> bool:
        """Return whether this member leads a partition."""
        return self.leader_of(partition) == self.node_id

    def holds(self, partition: int) -> bool:
        """Return whether this member must keep a replica of a partition, as its leader or as a follower."""
        return self.node_id in self.holders(partition)

    def followers(self, partition: int) -> list[str]:
        """Return the members that must acknowledge a write to a partition: its other holders, unless excluded."""
        return [node for node in self.holders(partition) if node in self.peers]

    def ensure_led(self, partition: int) -> LedPartition:
        """Return the record of a partition that this member leads, and create it on first use."""
        if partition not in self.led:
            self.led[partition] = LedPartition()
        return self.led[partition]

    def next_seq(self) -> int:
        """Return the sequence number for a new message with rows, by which its receiver recognises delayed ones."""
        self._last_seq += 1
        return self._last_seq

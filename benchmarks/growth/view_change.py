"""Measures one voter's work for one view change, in a cluster of any size, without starting the other nodes.

The voter is a real `Participant`. The other members are scripted: each sends, through the real codec, what a member
sends after it has installed a view, which is its first renewal, its hand-off report, and the acknowledgement of the
voter's report. The voter's part is timed in processor time: decoding, the protocol, its next deadline, and encoding the
answers. Sockets and TLS are left out; they cost the same for each message at any size.
"""

import gc
import random
import time
from collections.abc import Iterable
from dataclasses import dataclass, replace

from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.lease import LeaseRenewer
from ringcast.discovery.agreement.quorum import voters_of
from ringcast.discovery.features import DECIDER, HOLDS, HOST, MACHINE, PATHS, RELEASE, ROLE, ROW
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Decided, Meet, Renewed
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.effects import AskStore, Effect, Send
from ringcast.discovery.messages.membership import Gossip, MembershipPacket, Message
from ringcast.discovery.participant import Participant
from ringcast.discovery.partitions.groups import Groups
from ringcast.discovery.partitions.handoff import Drained, DrainedSeen
from ringcast.discovery.partitions.ring import precompute_node
from ringcast.discovery.profile import LAN
from ringcast.discovery.storage.cluster_row import ClusterRowContents
from ringcast.discovery.window import THIS_RELEASE

__all__ = ["GROWTH_GOAL", "Work", "view_change"]

GROWTH_GOAL = 15
"""The most that the work may grow from 100 members to 1,000."""

_GENERATION = "5" * 32
_NOW = 100.0


@dataclass(frozen=True, slots=True)
class Work:
    """The processor time that a voter spent on one view change, and the bytes that it read."""

    seconds: float
    bytes_read: int
    renewals_granted: int


def _member(number: int) -> Member:
    features = {ROLE: HOST, MACHINE: f"machine-{number}", PATHS: "", DECIDER: "5.0", ROW: "1"}
    features[HOLDS] = f"{RELEASE}={THIS_RELEASE}"
    address = f"10.0.{number // 250}.{number % 250 + 1}:7400"
    hosts = frozenset({"shop.Cart", "shop.Order"})
    return Member(f"node-{number:05}", address, {}, number + 1, hosts, key=bytes(32), features=features)


def _claim(member: Member) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation)


class _Voter:
    """The most senior member of a view whose store decides, with the part of the driver that each message runs."""

    def __init__(self, view: View) -> None:
        self.me, other = view.members[:2]
        self.codec = MembershipCodec("benchmark")
        self.granted = 0
        self._row = ClusterRowContents(
            _GENERATION, view.number, tuple(one.address for one in view.members), True, 5.0, "n", 0
        )
        self._last_sent: Message | None = None
        self.core = Participant(
            self.me, LAN, random.Random(1), _NOW, shares_of=Groups().shares_of, founding=Founding(row_timeout=5.0)
        )
        self._perform(self.core.tick(_NOW))
        for member in view.members:  # as if DNS listed them all
            self.core.found(member.address, _NOW)
        lost = MemberClaim("lost", "10.9.9.9:7400", 1)
        self.receive(self.frame(other, Gossip(), [*map(_claim, view.members), lost, replace(lost, status=Status.DEAD)]))
        self.receive(self.frame(other, Meet(_GENERATION, view.number, len(view.members), True, True, ())))
        self.receive(self.frame(other, Decided(_GENERATION, (view,))))

    def frame(self, sender: Member, message: Message, claims: Iterable[MemberClaim] = ()) -> bytes:
        return self.codec.encode(MembershipPacket(_claim(sender), message, tuple(claims)))

    def receive(self, frame: bytes) -> None:
        envelope = self.codec.decode(frame)
        assert isinstance(envelope, MembershipPacket), "the codec reads what it has written"
        assert self.core.objection(envelope, bytes(32), _NOW) is None, "every sender is a member"
        self._perform(self.core.receive(envelope, _NOW, by_tcp=True))
        self.core.next_deadline(_NOW)

    def _perform(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, AskStore):
                self._perform(self.core.row_answered(self._row, _NOW, is_swapped=effect.new is not None))
            elif isinstance(effect, Send):
                self.granted += isinstance(effect.message, Renewed)
                if effect.message is not self._last_sent:  # the driver encodes a broadcast once, too
                    self._last_sent = effect.message
                    self.frame(self.me, effect.message, effect.claims)


def _frames(voter: _Voter, view: View) -> list[bytes]:
    """Return all that the voter receives because of a view."""
    others = view.members[1:]
    frames = [voter.frame(others[0], Decided(_GENERATION, (view,)))]
    # The voter's own lease comes first, so that it would also write the cluster's row. Its rounds count the views.
    frames += [voter.frame(other, Renewed(_GENERATION, view.number, view.number)) for other in voters_of(view)[1:]]
    for member in others:
        lease = LeaseRenewer(LAN, _NOW)
        lease.begin(view, _NOW)
        renewal = next(request for to, request in lease.ask(view, _NOW) if to.id == voter.me.id)
        frames.append(voter.frame(member, renewal))
        frames.append(voter.frame(member, Drained(_GENERATION, view.number, view.number, 0)))
        frames.append(voter.frame(member, DrainedSeen(voter.me.identity, view.number)))
    return frames


def view_change(size: int, rounds: int = 5) -> Work:
    """Return the least work of some view changes, each of which admits one more member to about `size`."""
    members = tuple(map(_member, range(size + rounds)))
    for member in members:
        precompute_node(member.id)  # a node does so when it first meets another
    view = View(_GENERATION, 1, members[: size - 1], round(LAN.lease * 1000))
    voter = _Voter(view)
    found: list[Work] = []
    for more in range(rounds):
        view = replace(view, number=view.number + 1, members=members[: size + more])
        frames = _frames(voter, view)
        voter.granted = 0
        gc.collect()
        began = time.thread_time()
        for frame in frames:
            voter.receive(frame)
        assert voter.core.view == view, "the voter has installed the view"
        found.append(Work(time.thread_time() - began, sum(map(len, frames)), voter.granted - more))
    return min(found, key=lambda work: work.seconds)

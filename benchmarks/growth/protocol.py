"""Count the membership's traffic in large clusters: ``python -m benchmarks protocol [SIZE ...]``.

The most senior voter is a real `Participant` behind the real codec. All other members are scripted, and their records
are copies of a real node's. One more node applies, and the voter decides the view that admits it. Bytes are counted
before TLS. No figure depends on the machine.
"""

import argparse
import importlib
import random
import sys
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.harness import counter
from benchmarks.harness.comparison import markdown
from ringcast import testing
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.view_log import wire_digest_of
from ringcast.discovery.features import MACHINE
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import (
    Accept,
    Accepted,
    Apply,
    Charter,
    Decided,
    Meet,
    Prepare,
    Promised,
    Renew,
    RenewByDigest,
    Renewed,
)
from ringcast.discovery.messages.claims import MemberClaim
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.effects import Effect, InstallView, Send
from ringcast.discovery.messages.membership import Gossip, MembershipPacket, Message
from ringcast.discovery.messages.sizes import GROWTH_BYTES, VIEW_BYTES_MAX, view_bytes
from ringcast.discovery.participant import Participant
from ringcast.discovery.partitions.groups import Groups, owners_of
from ringcast.discovery.partitions.handoff import Drained, DrainedSeen
from ringcast.discovery.partitions.table import PARTITIONS
from ringcast.discovery.profile import LAN

SIZES = (100, 300, 1000)
JOBS = 200

_GENERATION = "5" * 32
_CHARTER = Charter(drift_ppm=round(LAN.clock_drift * 1_000_000))
_STEP_SECONDS = 0.05


class JoinTraffic(NamedTuple):
    """What the voter that decides a join sends and receives for it."""

    ballot_bytes: int
    """Its requests to the other voters to accept the view, which have the whole view."""
    other_bytes: int
    received: int


class ScriptedMembers:
    """A real voter, and the answers that the other members would give it."""

    def __init__(self, view: View) -> None:
        self._now = 100.0
        self._me, other = view.members[:2]
        self._members = {member.address: member for member in view.members}
        self._codec = MembershipCodec("benchmark")
        self._inbox: deque[tuple[Member, Message, tuple[MemberClaim, ...]]] = deque()
        self._sent: Counter[type] = Counter()
        self._received = 0
        self._voter = Participant(
            self._me, LAN, random.Random(1), self._now, shares_of=Groups().shares_of, founding=Founding()
        )
        self._inbox.append((other, Gossip(), tuple(map(_claim, view.members))))
        self._say(other, Meet(_GENERATION, view.number, len(view.members), True, True, ()))
        self._say(other, Decided(_GENERATION, (view,)))
        self._deliver()

    def admit(self, newcomer: Member) -> JoinTraffic:
        """Let a node apply, and run the voter until it has installed a view with that node."""
        self._sent.clear()
        self._received = 0
        self._members[newcomer.address] = newcomer
        self._say(newcomer, Apply(_GENERATION, 0, newcomer, _CHARTER))
        deadline = self._now + LAN.lease
        while self._voter.view is None or self._voter.view.member(newcomer.id) is None:
            if self._now > deadline:
                raise RuntimeError("the voter did not admit the node")
            self._now += _STEP_SECONDS
            self._perform(self._voter.tick(self._now))
            self._deliver()
        ballot_bytes = self._sent.pop(Accept)
        return JoinTraffic(ballot_bytes, self._sent.total(), self._received)

    def _say(self, sender: Member, message: Message) -> None:
        self._inbox.append((sender, message, ()))

    def _deliver(self) -> None:
        while self._inbox:
            sender, message, claims = self._inbox.popleft()
            packet = self._codec.decode(self._codec.encode(MembershipPacket(_claim(sender), message, claims)))
            assert isinstance(packet, MembershipPacket), "the codec reads what it has written"
            self._received += 1
            self._perform(self._voter.receive(packet, self._now, by_tcp=True))

    def _perform(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, InstallView):
                self._follow(effect.view)
            elif isinstance(effect, Send):
                packet = MembershipPacket(self._voter.sender, effect.message, effect.claims)
                self._sent[type(effect.message)] += len(self._codec.encode(packet))
                self._answer(self._members[effect.address], effect.message)

    def _follow(self, view: View) -> None:
        """Send what each member sends to a voter when it has installed a view."""
        for member in view.members[1:]:
            self._say(member, RenewByDigest(_GENERATION, view.number, view.number, digest=wire_digest_of(view)))
            self._say(member, Drained(_GENERATION, view.number, view.number, 0))

    def _answer(self, member: Member, request: Message) -> None:
        match request:
            case Prepare():
                self._say(member, Promised(_GENERATION, request.number, request.ballot, None))
            case Accept():
                self._say(member, Accepted(_GENERATION, request.number, request.ballot))
            case Renew():
                self._say(member, Renewed(_GENERATION, request.number, request.round))
            case Drained():
                self._say(member, DrainedSeen(self._me.identity, request.seq))
            case _:
                pass


def _claim(member: Member) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation)


def real_record(jobs: int) -> Member:
    """Return the record of a node that hosts one actor class, and jobs with names as long as a Django project's."""
    name = f"application_with_{jobs}_jobs"
    lines = ["from ringcast import job"]
    for number in range(jobs):
        lines += [f"@job(name='shop.billing.tasks.send_invoice_{number:03}')", f"async def task_{number}(): ..."]

    async def record() -> Member:
        async with testing.cluster(1, hosts=[counter, importlib.import_module(name)]) as cluster:
            return cluster.node(0).members[0]

    with TemporaryDirectory() as folder:
        Path(folder, f"{name}.py").write_text("\n".join(lines))
        sys.path.insert(0, folder)
        try:
            return testing.run(record)
        finally:
            sys.path.remove(folder)


def view_of(record: Member, size: int) -> View:
    """Return a view of copies of a record, each on a machine of its own."""
    rng = random.Random(size)
    members = [
        replace(
            record,
            id=rng.randbytes(len(record.id) // 2).hex(),
            address=f"10.0.{number // 250}.{number % 250 + 1}:7400",
            incarnation=record.incarnation + number,
            key=rng.randbytes(32),
            features={**record.features, MACHINE: rng.randbytes(8).hex()},
        )
        for number in range(size)
    ]
    return View(_GENERATION, 1, tuple(members), round(LAN.lease * 1000))


def join_traffic(view: View) -> JoinTraffic | None:
    """Return the traffic for the join of a view's youngest member; None if the voters would refuse it for its size."""
    if view_bytes(view) > VIEW_BYTES_MAX - GROWTH_BYTES:
        return None
    *members, newcomer = view.members
    return ScriptedMembers(replace(view, members=tuple(members))).admit(newcomer)


def _fullest(view: View, *, is_bounded: bool) -> float:
    """Return the largest share of the partitions, as a multiple of the mean."""
    owners = owners_of(tuple(sorted(member.id for member in view.members)), is_bounded)
    return max(Counter(owners).values()) * len(view.members) / PARTITIONS


def _cells(small: View, large: View) -> dict[str, str]:
    small_join = join_traffic(small)
    large_join = join_traffic(large)
    assert small_join is not None, "thousands of small records fit into a view"

    def megabytes(join: JoinTraffic | None) -> str:
        return "too large" if join is None else f"{join.ballot_bytes / 1e6:.1f} + {join.other_bytes / 1e6:.1f} MB"

    return {
        "Size of a view": f"{view_bytes(small) / 1e3:,.0f} kB",
        f"The same with {JOBS} jobs": f"{view_bytes(large) / 1e3:,.0f} kB",
        "Sent by the voter that admits a node: the ballot, and the rest": megabytes(small_join),
        f"Sent with {JOBS} jobs": megabytes(large_join),
        "Messages that this voter receives": f"{small_join.received:,}",
        "Fullest node's keys, against the mean": f"{_fullest(small, is_bounded=False):.2f}",
        "The same with `even_loads`": f"{_fullest(small, is_bounded=True):.2f}",
    }


def protocol_table(sizes: Sequence[int]) -> str:
    small = real_record(0)
    large = real_record(JOBS)
    columns = [_cells(view_of(small, size), view_of(large, size)) for size in sizes]
    lines = [[title, *(column[title] for column in columns)] for title in columns[0]]
    return markdown(["Simulated nodes", *(f"{size:,}" for size in sizes)], lines)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks protocol", description=__doc__)
    parser.add_argument("sizes", nargs="*", type=int, default=SIZES, metavar="SIZE", help="default: 100, 300 and 1000")
    options = parser.parse_args(arguments)
    if min(options.sizes) < 3:
        parser.error("a cluster needs at least 3 nodes")
    print(protocol_table(options.sizes))
    return 0

"""What the membership protocol costs in large and old clusters, counted in bytes, messages and calls."""

from __future__ import annotations

import asyncio
import cProfile
import gc
import random
import tracemalloc
from collections import deque
from dataclasses import replace
from functools import cache

import pytest

from ringcast.discovery.agreement.amendments import amendment_of
from ringcast.discovery.agreement.joining import Founding
from ringcast.discovery.agreement.view_log import VIEWS_KEPT
from ringcast.discovery.features import MACHINE
from ringcast.discovery.member import Member, View
from ringcast.discovery.messages.agreement import Amended, Decided, Meet
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.messages.codec import MembershipCodec
from ringcast.discovery.messages.effects import Effect, Send, SendDirect, SendUdp
from ringcast.discovery.messages.membership import Exchange, MembershipPacket, Message
from ringcast.discovery.participant import Participant
from ringcast.discovery.profile import LAN
from ringcast.testing import cluster, run

GENERATION, NOW = "5" * 32, 100.0
CODEC = MembershipCodec("large")


@cache
def real_record() -> Member:
    """Return the record of a whole node that hosts no class."""

    async def main() -> Member:
        async with cluster(1, hosts=[]) as c:
            return c.node(0).members[0]

    return run(main)


def records(count: int, classes: int = 0) -> list[Member]:
    """Return the records of nodes on different machines, oldest first. Names are as long as a Django project's."""
    record = real_record()
    hosts = frozenset(f"shop.billing.tasks.send_monthly_invoice_{number:09}" for number in range(classes))
    return [
        replace(
            record,
            id=random.Random(number).randbytes(6).hex(),
            address=f"10.0.{number // 250}.{number % 250 + 1}:7400",
            incarnation=record.incarnation + number,
            hosts=hosts,
            key=bytes(32),
            features={**record.features, MACHINE: f"{number:016}"},
        )
        for number in range(count)
    ]


def claim(member: Member, status: Status = Status.ALIVE) -> MemberClaim:
    return MemberClaim(member.id, member.address, member.incarnation, status=status)


def frame(sender: Member, message: Message, *claims: MemberClaim) -> bytes:
    return CODEC.encode(MembershipPacket(claim(sender), message, claims))


def receive(node: Participant, data: bytes) -> None:
    packet = CODEC.decode(data)
    assert isinstance(packet, MembershipPacket)
    node.receive(packet, NOW, by_tcp=True)


def participant(me: Member, now: float = NOW) -> Participant:
    return Participant(me, LAN, random.Random(me.id), now, shares_of=lambda view, node: {}, founding=Founding())


def admitted(me: Member, view: View) -> Participant:
    """Return a node that the second member of a view has told about it."""
    node, voter = participant(me), view.members[1]
    receive(node, frame(voter, Exchange(False), *map(claim, view.members)))
    receive(node, frame(voter, Meet(GENERATION, view.number, len(view.members), True, True, ())))
    receive(node, frame(voter, Decided(GENERATION, (view,))))
    assert node.view == view
    return node


def with_replacement(view: View, newcomer: Member) -> View:
    """Return the next view, in which a newcomer replaces the oldest member that is no voter."""
    return replace(view, number=view.number + 1, members=(*view.members[:7], *view.members[8:], newcomer))


@pytest.mark.parametrize(("nodes", "jobs"), [(100, 200), pytest.param(1000, 0, marks=pytest.mark.slow)])
def test_a_voter_sends_at_most_3_mb_for_a_decided_view(nodes: int, jobs: int) -> None:
    *members, newcomer = records(nodes + 1, jobs)
    view = View(GENERATION, 1, tuple(members), 2000)
    state = admitted(members[0], view)._agreement.generation_state
    assert state is not None
    sends = [effect for effect in state.decide(with_replacement(view, newcomer), NOW) if isinstance(effect, Send)]
    assert len({send.address for send in sends if isinstance(send.message, Amended | Decided)}) == nodes
    assert sum(len(frame(members[0], send.message)) for send in sends) <= 3e6


@pytest.mark.parametrize("views", [4, pytest.param(VIEWS_KEPT, marks=pytest.mark.slow)])
@pytest.mark.parametrize("is_whole", [False, True], ids=["amendments", "whole views"])
def test_the_view_log_of_100_nodes_takes_at_most_10_mb(views: int, is_whole: bool) -> None:
    everyone = records(100 + views, 70)
    view = View(GENERATION, 1, tuple(everyone[:100]), 2000)
    node = admitted(everyone[0], view)
    frames: list[bytes] = []
    for newcomer in everyone[100:]:
        before, view = view, with_replacement(view, newcomer)
        news = Decided(GENERATION, (view,)) if is_whole else Amended(GENERATION, (amendment_of(before, view),))
        frames.append(frame(everyone[1], news))
    gc.collect()
    tracemalloc.start()
    try:
        for data in frames:
            receive(node, data)
        gc.collect()
        blocks = sorted(trace.size for trace in tracemalloc.take_snapshot().traces)
    finally:
        tracemalloc.stop()
    assert node.view == view
    # Python may replace its table of interned strings meanwhile. That one block is larger than any view.
    if blocks[-1] > 900_000:
        blocks.pop()
    used = sum(blocks)
    assert used * VIEWS_KEPT / views <= 10e6


def messages_of_cold_start(count: int) -> int:
    """Start nodes within two seconds, and count their messages until all of them serve in one view."""
    rng, step = random.Random(1), 0.005
    members = records(count)
    starts = deque((at, me) for at, me in zip(sorted(rng.uniform(0, 2) for _ in members), members, strict=True))
    nodes: dict[str, Participant] = {}
    in_flight: list[tuple[Send | SendUdp | SendDirect, MemberClaim]] = []
    now, messages = 0.0, 0

    def send(node: Participant, effects: list[Effect]) -> None:
        in_flight.extend((effect, node.sender) for effect in effects if isinstance(effect, Send | SendUdp | SendDirect))

    def serves(node: Participant) -> bool:
        has_all = node.view is not None and len(node.view.members) == count
        return has_all and node._agreement.is_serving(now) and not node._handoff._unreported

    while starts or not all(map(serves, nodes.values())):
        now += step
        assert now < 10, "the cluster has not formed"
        while starts and starts[0][0] <= now:
            _, me = starts.popleft()
            node = nodes[me.address] = participant(me, now)
            for seed in members[:3]:
                node.found(seed.address, now)
        arriving, in_flight = in_flight, []
        messages += len(arriving)
        for effect, sender in arriving:
            if (receiver := nodes.get(effect.address)) is not None:
                by_tcp = not isinstance(effect, SendUdp)
                packet = MembershipPacket(sender, effect.message, getattr(effect, "claims", ()))
                send(receiver, receiver.receive(packet, now, by_tcp=by_tcp, dialled=sender.address if by_tcp else None))
        for node in nodes.values():
            if node.next_deadline(now) <= now:
                send(node, node.tick(now))
    return messages


@pytest.mark.parametrize(("nodes", "limit"), [(30, 11_000), pytest.param(100, 100_000, marks=pytest.mark.slow)])
def test_the_messages_of_a_cold_start_grow_with_the_square_of_the_nodes(nodes: int, limit: int) -> None:
    assert messages_of_cold_start(nodes) <= limit


def idle_calls(node: Participant) -> int:
    """Return the function calls of some timer events, with the snapshots that the driver takes."""
    node.tick(NOW)
    node.stats()
    with cProfile.Profile() as profile:
        for _ in range(20):
            node.tick(NOW)
            node.next_deadline(NOW)
            node.stats()
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize("has_known_them", [False, True])
def test_an_idle_node_does_no_more_work_after_3000_departures(has_known_them: bool) -> None:
    members = records(8)
    view = View(GENERATION, 1, tuple(members), 2000)
    young, old = admitted(members[-1], view), admitted(members[-1], view)
    gone = [MemberClaim(f"{number:012}", f"10.9.0.{number % 250}:7400", 1) for number in range(3000)]
    if has_known_them:
        receive(old, frame(members[1], Exchange(False), *gone))
    receive(old, frame(members[1], Exchange(False), *(replace(one, status=Status.LEFT) for one in gone)))
    assert len(old._swim.claims()) == len(members) + len(gone) * has_known_them
    assert idle_calls(old) <= 1.1 * idle_calls(young)


def test_former_nodes_are_forgotten_although_the_cluster_keeps_being_redeployed() -> None:
    day = 4.0

    async def main() -> None:
        async with cluster(3) as c:
            for _ in range(6):
                await c.kill(c.running[0])
                await c.settled()
                await c.add()
                await asyncio.sleep(day / 2)
            assert all(node.stats()["membership_members_dead"] <= 2 for node in c.running)
            assert all(node.stats()["membership_contacts"] <= 5 for node in c.running)

    run(main, profile=replace(LAN, dead_remembered=day))

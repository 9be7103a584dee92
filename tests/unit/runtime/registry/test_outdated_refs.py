"""A ref names a node on which its spawned actor no longer runs, but which is a member again."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import PERMANENT, Actor, Node, props, submit, tell, testing

COUNT = 300

handled: list[int] = []
"""The numbers that any activation has got."""


class Diary(Actor, name="test.OutdatedDiary"):
    def __init__(self) -> None:
        self.numbers: list[int] = []

    async def add(self, number: int, padding: bytes = b"") -> None:
        self.numbers.append(number)
        handled.append(number)

    async def take(self) -> list[int]:
        numbers, self.numbers = self.numbers, []
        return numbers


async def outdated(cluster: testing.Cluster) -> tuple[Any, testing.ClusterNode]:
    """Return a ref and the node that it names, which has been killed and started again."""
    diary = await cluster.node(0).spawn(props(Diary), name="diary", restart=PERMANENT)
    home = cluster.owner(diary)
    name = home.id
    await cluster.kill(home)
    await cluster.settled()
    await cluster.running[0].locate(diary)
    await cluster.start(home)
    await cluster.settled()
    assert home.id == name != cluster.owner(diary).id
    return diary, home


def writer(diary: Any, padding: bytes = b"") -> Any:
    async def write(node: Node) -> Any:
        ref: Any = node._host.kinds.ref_by_name(diary._type_name, diary._key, diary._node)  # as a message brings it
        asks: list[asyncio.Task[None]] = []
        for number in range(COUNT):
            if number % 2:
                await tell(ref.add, number, padding if number % 20 == 1 else b"")
            else:
                asks.append(submit(ref.add, number))
            await asyncio.sleep(0.00005)
        await asyncio.gather(*asks)
        return await ref.take()

    return write


@pytest.mark.parametrize("size", [0, 200_000])
@testing.simulated
async def test_direct_messages_do_not_overtake_those_that_the_former_node_passes_on(size: int) -> None:
    async with testing.cluster(4, data_dir="/data") as cluster:
        diary, _ = await outdated(cluster)
        for node in cluster.nodes:
            assert await node.run(writer(diary, bytes(size))) == list(range(COUNT))


@testing.simulated
async def test_a_former_node_that_is_frozen_holds_up_no_call_for_long() -> None:
    async with testing.cluster(4, data_dir="/data") as cluster:
        diary, home = await outdated(cluster)
        caller = await cluster.add()
        await cluster.degrade(
            cluster.owner(diary), caller, testing.Quality(0.05, 0.0)
        )  # the caller learns the place first

        async def call(node: Node) -> float:
            ref: Any = node._host.kinds.ref_by_name(diary._type_name, diary._key, diary._node)
            await ref.add(1)
            await cluster.block(home, 8.0)
            began = cluster.now
            await ref.add(2)
            return cluster.now - began

        assert await caller.run(call) < 1.5


@pytest.mark.parametrize("has_hosted", [True, False])
@testing.simulated
async def test_a_former_node_passes_messages_on_until_it_has_left(has_hosted: bool) -> None:
    async with testing.cluster(4) as cluster:
        diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", restart=PERMANENT)
        home = cluster.owner(diary)
        caller, other, *_ = (node for node in cluster.nodes if node is not home)
        former = home if has_hosted else other
        hint, sent = former.id, list[int]()
        cluster.sim.network.quality = testing.Quality(0.02, 0.0)

        async def write(node: Node) -> None:
            ref: Any = node._host.kinds.ref_by_name(diary._type_name, diary._key, hint)
            while any(member.id == hint for member in node.members):
                await tell(ref.add, len(sent))
                sent.append(len(sent))
                await asyncio.sleep(0.002)

        handled.clear()
        await asyncio.gather(cluster.leave(former), caller.run(write))
        await asyncio.sleep(1)
        assert sorted(handled) == sent != []

"""A ref names a node on which its spawned actor no longer runs, but which is a member again."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest import mock

import pytest

from ringcast import (
    NOT_SENT,
    PERMANENT,
    TEMPORARY,
    Actor,
    ActorStopped,
    Client,
    Local,
    Node,
    NodeConfig,
    Unreachable,
    props,
    submit,
    tell,
    testing,
    using,
)

COUNT = 300

handled: list[int] = []
"""The numbers that any activation has got."""


class Diary(Actor, name="test.OutdatedDiary", expose=True):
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


def naming(caller: Node | Client, diary: Any, node_id: str) -> Any:
    """Return a caller's ref that names a node, as a message brings it."""
    return caller._host.classes.ref_by_name(diary._type_name, diary._key, node_id)


def writer(diary: Any, padding: bytes = b"") -> Any:
    async def write(caller: Node | Client) -> Any:
        ref = naming(caller, diary, diary._node)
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


@pytest.mark.parametrize("is_actors_node", [True, False], ids=["the actor's node", "the way to it"])
@testing.simulated
async def test_a_sender_waits_for_a_former_node_that_is_held_up_by_something_slow(is_actors_node: bool) -> None:
    async with testing.cluster(4, data_dir="/data") as cluster:
        diary, former = await outdated(cluster)
        owner = cluster.owner(diary)
        caller = await cluster.add()
        await cluster.settled()
        await former.run(lambda node: naming(node, diary, owner.id).take())  # It knows the place, and is connected.

        async def write(node: Node) -> list[int]:
            ref = naming(node, diary, diary._node)
            direct = naming(node, diary, owner.id)
            await direct.take()
            if is_actors_node:
                await cluster.block(owner, 1.5)
            else:
                await cluster.degrade(former, owner, testing.Quality(1.5, 0.0))
            await tell(direct.add, 0)  # A node that was blocked reads this connection first.
            first = submit(ref.add, 1)
            await asyncio.sleep(0.1)
            await asyncio.gather(first, ref.add(2))
            return await ref.take()

        assert await caller.run(write) == [0, 1, 2]
        await cluster.heal()


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 200_000])
@testing.simulated(tls=True)
async def test_a_clients_messages_keep_their_order_through_any_gateway(size: int) -> None:
    async with testing.cluster(4, data_dir="/data") as cluster:
        diary, _ = await outdated(cluster)
        for gateway in cluster.nodes:
            client = await cluster.client(gateway)
            assert await client.run(writer(diary, bytes(size))) == list(range(COUNT))


async def tell_through_a_frozen_node(cluster: testing.Cluster, fault: str, seconds: float) -> float:
    """Tell 0 to 2, of which 1 reaches the former node after it has frozen. Return the seconds until an ask ends."""
    diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", on=Local())
    former = cluster.node(1)
    hint = former.id
    caller = await cluster.add(config=NodeConfig(ask_timeout=3.0))
    await cluster.settled()
    await cluster.degrade(caller, former, testing.Quality(0.1, 0.0))
    handled.clear()

    async def write(node: Node) -> float:
        ref = using(naming(node, diary, hint), timeout=60.0)
        await tell(ref.add, 0)
        while not handled:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await tell(ref.add, 1)
        await (cluster.block(former, seconds) if fault == "block" else cluster.pause(former))
        began = cluster.now
        await asyncio.sleep(0.5)
        await ref.add(2)
        return cluster.now - began

    await cluster.degrade(former, caller, testing.Quality(0.05, 0.0))  # The second tell leaves before the news comes.
    took = await caller.run(write)
    if fault == "pause":
        await cluster.resume(former)
    await asyncio.sleep(seconds)
    await cluster.heal()
    await cluster.settled()
    return took


@pytest.mark.parametrize("seconds", [2.0, 8.0], ids=["briefly", "beyond the timeout of a call"])
@testing.simulated
async def test_no_message_overtakes_those_in_a_former_node_whose_loop_is_blocked(seconds: float) -> None:
    async with testing.cluster(3) as cluster:
        took = await tell_through_a_frozen_node(cluster, "block", seconds)
        assert handled == [0, 1, 2]
        assert took < seconds + 1


@testing.simulated
async def test_a_paused_former_node_holds_up_a_sender_until_it_is_removed_and_then_passes_nothing_on() -> None:
    async with testing.cluster(3) as cluster:
        took = await tell_through_a_frozen_node(cluster, "pause", 5.0)
        assert handled == [0, 2]
        assert sum("was not begun" in letter.reason for letter in cluster.node(1).dead_letters) == 1
        assert took < 10


@pytest.mark.parametrize("is_told", [True, False])
@testing.simulated
async def test_a_former_node_that_freezes_after_its_drain_holds_up_no_call(is_told: bool) -> None:
    async with testing.cluster(3) as cluster:
        diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", on=Local())
        former = cluster.node(1)
        hint = former.id
        caller = await cluster.add()
        await cluster.settled()
        await cluster.degrade(cluster.node(0), caller, testing.Quality(0.01, 0.0))  # The place comes before the reply.

        async def call(node: Node) -> float:
            ref = naming(node, diary, hint)
            await (tell(ref.add, 1) if is_told else ref.add(1))
            await asyncio.sleep(0.1)
            await cluster.block(former, 3.0)
            began = cluster.now
            await ref.add(2)
            return cluster.now - began

        assert await caller.run(call) < 0.1


async def tell_during_a_leave(cluster: testing.Cluster, *, has_hosted: bool, is_client: bool) -> list[int]:
    """Send tells through a ref that names a node while that node leaves, and return their numbers."""
    diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", restart=PERMANENT)
    home = cluster.owner(diary)
    node, other, *_ = (node for node in cluster.nodes if node is not home)
    former = home if has_hosted else other
    hint, sent = former.id, list[int]()
    sender: Any = await cluster.client(node) if is_client else node
    cluster.sim.network.quality = testing.Quality(0.02, 0.0)

    async def write(caller: Any) -> None:
        ref = naming(caller, diary, hint)
        while former.is_running if is_client else any(member.id == hint for member in caller.members):
            await tell(ref.add, len(sent))
            sent.append(len(sent))
            await asyncio.sleep(0.002)

    handled.clear()
    await asyncio.gather(cluster.leave(former), sender.run(write))
    await asyncio.sleep(1)
    return sent


@pytest.mark.parametrize("has_hosted", [True, False])
@testing.simulated
async def test_a_former_node_passes_messages_on_until_it_has_left(has_hosted: bool) -> None:
    async with testing.cluster(4) as cluster:
        sent = await tell_during_a_leave(cluster, has_hosted=has_hosted, is_client=False)
        assert sorted(handled) == sent != []


@pytest.mark.slow
@pytest.mark.parametrize("has_hosted", [True, False])
@testing.simulated(tls=True)
async def test_a_former_node_passes_a_clients_messages_on_until_it_has_left(has_hosted: bool) -> None:
    async with testing.cluster(4) as cluster:
        sent = await tell_during_a_leave(cluster, has_hosted=has_hosted, is_client=True)
        assert sorted(handled) == sent != []


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "leave"])
@testing.simulated(tls=True)
async def test_a_clients_ref_follows_an_actor_whose_node_is_gone(fault: str) -> None:
    async with testing.cluster(4) as cluster:
        diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", restart=PERMANENT)
        await getattr(cluster, fault)(cluster.owner(diary))
        await cluster.settled()
        for gateway in [*cluster.running, await cluster.add()]:
            client = await cluster.client(gateway)
            assert await client.run(writer(diary)) == list(range(COUNT))


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("ending", ["lost", "stopped"])
@testing.simulated(tls=True)
async def test_a_client_learns_that_an_actor_has_not_outlived_its_node(ending: str) -> None:
    async with testing.cluster(4) as cluster:
        diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", restart=TEMPORARY)
        home = cluster.owner(diary)
        gateway = next(node for node in cluster.nodes if node is not home)
        if ending == "stopped":
            await gateway.stop(diary)
        await cluster.kill(home)
        await cluster.settled()

        async def call(client: Client) -> None:
            ref = naming(client, diary, diary._node)
            for number in range(COUNT):  # more than the credit, which each refusal must return
                await tell(ref.add, number)
            with pytest.raises((Unreachable, ActorStopped), match="spawn it again") as caught:
                await ref.take()
            assert caught.value.certainty is NOT_SENT

        client = await cluster.client(gateway)
        await client.run(call)
        assert {letter.method for letter in client.dead_letters} == {"add"}
        assert gateway.stats()["calls_pending"] == 0


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("size", [0, 2_000_000])
@testing.simulated(tls=True)
async def test_a_clients_tell_that_is_lost_while_it_is_passed_on_is_a_dead_letter(size: int) -> None:
    async with testing.cluster(3) as cluster:
        diary: Any = await cluster.node(0).spawn(props(Diary), name="diary", restart=PERMANENT)
        home = cluster.owner(diary)
        former = next(node for node in cluster.nodes if node is not home)
        gateway, hint = await cluster.add(), former.id
        client = await cluster.client(gateway)
        await former.run(lambda node: naming(node, diary, diary._node).take())  # connects
        await cluster.degrade(former, home, testing.Quality(0.1, 0.0))
        link = former.node._parts.peers.link(home.id)
        handled.clear()

        with mock.patch.object(link, "forward", wraps=link.forward) as forward:
            await client.run(lambda client: tell(naming(client, diary, hint).add, 1, bytes(size)))
            await cluster.until(lambda: forward.called, 2, "the tell is passed on")
        await cluster.reset(former, home)
        await asyncio.sleep(5)
        [letter] = client.dead_letters
        assert (handled, "may have been lost" in letter.reason) == ([], True)
        assert gateway.stats()["client_calls_pending"] == 0

"""Unnamed actors are dealt to the hosts, have a row only if they can move, and end with their spawner."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from ringcast import (
    PERMANENT,
    TEMPORARY,
    Actor,
    ActorStopped,
    CallError,
    CallTimeout,
    CodecError,
    DurableActor,
    Labels,
    LeastLoaded,
    Local,
    Near,
    Node,
    NodeConfig,
    props,
    tell,
    watching,
)
from ringcast.runtime.routing.node_calls import NodeCalls
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

HOSTS = [__name__]


class Hand(Actor, expose=True):
    def __init__(self, cards: Any = None, *, is_broken: bool = False) -> None:
        if is_broken:
            raise LookupError("no cards")
        self._cards = cards

    async def node(self) -> str:
        return self.context.node_id

    async def cards(self) -> Any:
        return self._cards

    async def take(self, cards: Any) -> None:
        self._cards = cards

    async def fail(self) -> None:
        raise LookupError("as planned")

    async def hire(self, is_temporary: bool, on: str | None = None, name: str | None = None) -> Any:
        placement = None if on is None else Labels(at=on)
        return await self.context.spawn(props(Hand), name, TEMPORARY if is_temporary else PERMANENT, placement)

    async def dismiss(self, child: Any) -> None:
        await self.context.stop(child)

    async def staff(self) -> list[Any]:
        return list(self.context.children.values())


class SlowFamily(Actor):
    async def on_start(self) -> None:
        await asyncio.sleep(1)
        await self.context.spawn(props(Hand), "heir")


class SavedEmployer(DurableActor[int]):
    async def hire(self) -> Any:
        self.state += 1
        return await self.context.spawn(props(Hand), restart=TEMPORARY)

    async def deal(self, hand: Any) -> None:
        await self.context.send(hand.take, "ace")


def rows(c: Cluster) -> float:
    return max(node.stats()["register_rows"] for node in c.running)


def hands(c: Cluster) -> int:
    return sum(cell.actor_class.actor.cls is Hand for node in c.running for cell in node.node._host.walk())


async def add_labelled(c: Cluster, labels: str) -> list[ClusterNode]:
    nodes = [await c.add(labels={"at": label}) for label in labels]
    await c.settled()
    return nodes


# ---- dealing -------------------------------------------------------------------------------------


@pytest.mark.parametrize("restart", [PERMANENT, TEMPORARY])
@simulated
async def test_spawns_go_to_the_hosts_in_turn_by_their_weights(restart: Any) -> None:
    async with cluster(2) as c:
        heavy = await c.add(config=NodeConfig(weight=2))
        await c.settled()
        for _ in range(3):
            dealt = [await c.node(0).spawn(props(Hand), restart=restart) for _ in range(4)]
            assert Counter([await hand.node() for hand in dealt]) == {c.node(0).id: 1, c.node(1).id: 1, heavy.id: 2}


@simulated
async def test_a_temporary_actor_has_no_row_under_any_placement_that_needs_no_waiting() -> None:
    async with cluster(1) as c:
        first = c.node(0)
        labelled = {node.id for node in await add_labelled(c, "xx")}
        dealt = [await first.spawn(props(Hand), restart=TEMPORARY, on=Labels(at="x")) for _ in range(2)]
        assert {await hand.node() for hand in dealt} == labelled
        assert await (await first.spawn(props(Hand), restart=TEMPORARY, on=LeastLoaded())).node() == first.id
        near = await first.spawn(props(Hand), restart=TEMPORARY, on=Near(dealt[0]))
        assert await near.node() == await dealt[0].node()
        assert rows(c) == 0

        waiting = await first.spawn(props(Hand), restart=TEMPORARY, on=Labels(at="y"))
        (late,) = await add_labelled(c, "y")
        assert await waiting.node() == late.id


# ---- without a row -------------------------------------------------------------------------------


@simulated
async def test_a_temporary_child_elsewhere_takes_one_request_to_start_and_one_to_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster(1) as c:
        await add_labelled(c, "xy")
        parent = await c.node(0).spawn(props(Hand), on=Local())
        await asyncio.sleep(5)
        requests: list[str] = []
        send = NodeCalls._send

        def count(self: NodeCalls, node: str, request: Any, seconds: float | None) -> Any:
            requests.append(request.method)
            return send(self, node, request, seconds)

        monkeypatch.setattr(NodeCalls, "_send", count)
        await parent.dismiss(await parent.hire(True, "x"))
        await asyncio.sleep(0.1)
        assert requests == ["start_without_row", "stop"]
        assert await parent.staff() == []


@simulated
async def test_only_a_child_that_would_restart_elsewhere_has_a_row() -> None:
    async with cluster(1) as c:
        _, other, _ = await add_labelled(c, "xyy")
        parent = await c.node(0).spawn(props(Hand), "parent", on=Labels(at="x"))
        beside = await parent.hire(False, "x")
        await tell(beside.fail)
        assert await beside.node() == await parent.node()
        assert rows(c) == 1
        elsewhere = [await parent.hire(False, "y") for _ in range(2)]
        assert rows(c) == 3
        await c.kill(other)
        await c.until(lambda: len(c.node(0).members) == 3, 30, "the node is removed")
        assert len({await child.node() for child in elsewhere}) == 1


@simulated
async def test_arguments_are_copied_and_a_failed_start_is_quoted_on_every_node() -> None:
    async def use(node: Node) -> None:
        for _ in range(2):
            cards = [1]
            hand = await node.spawn(props(Hand, cards), restart=TEMPORARY)
            cards.append(2)
            assert await hand.cards() == [1]
        for _ in range(2):
            with pytest.raises(CodecError, match="on=Local"):
                await node.spawn(props(Hand, (card for card in "ab")), restart=TEMPORARY)
        for _ in range(2):
            with pytest.raises(ActorStopped, match="could not be started: LookupError: no cards"):
                await (await node.spawn(props(Hand, is_broken=True), restart=TEMPORARY)).node()

    async with cluster(2) as c:
        await c.node(0).run(use)


@simulated(tls=True)
async def test_children_of_a_durable_turn_and_of_a_temporary_parent_are_found_from_everywhere() -> None:
    async with cluster(3) as c:
        client = await c.client(0)
        hired = [await c.ref(SavedEmployer, 1).hire() for _ in range(3)]
        assert len({await hand.node() for hand in hired}) == 3
        assert rows(c) == 0
        for _ in range(3):
            family = await c.node(0).spawn(props(SlowFamily), restart=TEMPORARY)
            assert await c.node(1).lookup(Hand, "heir", parent=family) is not None
        for _ in range(3):
            child = await client.ref(Hand, 1).hire(True)
            assert await child.node() in {node.id for node in c.running}


@pytest.mark.parametrize("parent_kind", ["named", "keyed", "temporary"])
@simulated
async def test_children_end_with_their_parents_node(parent_kind: str) -> None:
    async with cluster(3) as c:
        (doomed,) = await add_labelled(c, "x")
        first = c.node(0)
        if parent_kind == "keyed":
            parent = next(ref for key in range(100) if c.owner(ref := first.ref(Hand, key)) is doomed)
        else:
            name, restart = ("parent", PERMANENT) if parent_kind == "named" else (None, TEMPORARY)
            parent = await first.spawn(props(Hand), name, restart, Labels(at="x"))
        for is_temporary in [True] * 4 + [False] * 4:
            child = await parent.hire(is_temporary)
            await child.hire(False, name="grandchild")
        await c.kill(doomed)
        await asyncio.sleep(30)
        assert hands(c) == 0
        assert rows(c) == (parent_kind == "named")


@simulated
async def test_a_silent_node_is_not_taken_for_the_end_of_its_actor() -> None:
    async def stop_and_watch(node: Node) -> None:
        hand = await node.spawn(props(Hand), restart=TEMPORARY, on=Labels(at="x"))
        async with watching(hand) as ended:
            await c.cut(c.node(0), other)
            await c.reset(c.node(0), other)
            stopping = asyncio.create_task(node.stop(hand))
            await asyncio.sleep(1)
            assert not ended.done()
            assert not stopping.done() or isinstance(stopping.exception(), CallError)
            await c.heal()
            await asyncio.wait([stopping])
            await node.stop(hand)
            assert await ended == "stopped"

    async with cluster(2) as c:
        (other,) = await add_labelled(c, "x")
        await c.node(0).run(stop_and_watch)


@simulated
async def test_a_sent_message_is_repeated_to_an_actor_without_a_row() -> None:
    async with cluster(2) as c:
        (other,) = await add_labelled(c, "x")
        first = c.node(0)
        hand = await first.spawn(props(Hand), restart=TEMPORARY, on=Labels(at="x"))
        dealer = next(ref for key in range(100) if c.owner(ref := first.ref(SavedEmployer, key)) is first)
        await c.cut(first, other)
        await dealer.deal(hand)
        await asyncio.sleep(0.2)
        await c.reset(first, other)
        await c.heal()
        await asyncio.sleep(30)
        assert await hand.cards() == "ace"


@simulated
async def test_an_actor_whose_spawn_has_timed_out_is_stopped() -> None:
    async with cluster(2, config=NodeConfig(ask_timeout=1.0)) as c:
        (other,) = await add_labelled(c, "x")
        await c.block(other, 3)
        with pytest.raises(CallTimeout, match=f"node {other.id} is to run it"):
            await c.node(0).spawn(props(Hand), restart=TEMPORARY, on=Labels(at="x"))
        await asyncio.sleep(10)
        assert hands(c) == 0


# ---- scripts -------------------------------------------------------------------------------------


@pytest.mark.parametrize("end", ["leave", "kill"])
@pytest.mark.parametrize("has_served", [False, True])
@simulated
async def test_unnamed_actors_and_pools_end_with_a_spawner_that_never_served(end: str, has_served: bool) -> None:
    async def declare(node: Node) -> None:
        node._instance.declare_serving()

    async with cluster(3) as c:
        script = await c.add(_is_script=True)
        await c.settled()
        await script.spawn(props(Hand), "kept")
        await script.pool(props(Hand), size=2, name="0123456789ab")
        await (await script.spawn(props(Hand))).hire(False, name="child")
        await script.spawn(props(Hand), restart=TEMPORARY)
        await script.spawn(props(Hand), on=Labels(at="x"))
        await script.pool(props(Hand), size=3)
        if has_served:
            await script.run(declare)
            await asyncio.sleep(1)
        await getattr(c, end)(script)
        await asyncio.sleep(20)
        await add_labelled(c, "x")
        await asyncio.sleep(5)
        assert hands(c) == (10 if has_served else 3)
        assert sum(node.stats()["register_rows"] for node in c.running) == 3 * (11 if has_served else 4)


@simulated
async def test_a_script_that_was_away_does_not_bring_its_unnamed_pool_back() -> None:
    async with cluster(3) as c:
        script = await c.add(_is_script=True)
        await c.settled()
        await script.pool(props(Hand), size=3)
        await c.suspend(script)
        await asyncio.sleep(30)
        assert hands(c) == 0
        await c.resume(script)
        await asyncio.sleep(60)
        assert hands(c) == 0


@pytest.mark.parametrize("end", ["leave", "kill"])
@simulated
async def test_a_pool_that_only_its_script_could_host_leaves_no_rows(end: str) -> None:
    async with cluster(2, hosts=[]) as c:
        script = await c.add(_is_script=True, hosts=HOSTS)
        await c.settled()
        await script.pool(props(Hand), size=2)
        await getattr(c, end)(script)
        await asyncio.sleep(30)
        assert rows(c) == 0

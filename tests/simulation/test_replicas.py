"""Whole nodes whose store decides, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from hashlib import sha256
from typing import Any

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    CallError,
    ChildSpec,
    ConfigError,
    DurableActor,
    LeaseLost,
    LeaseRegained,
    LeastLoaded,
    Node,
    NodeConfig,
    Supervisor,
    Unreachable,
    props,
    using,
)
from ringcast.discovery.member import View
from ringcast.runtime.node.cluster_events import ClusterEvents
from ringcast.runtime.stores import MemoryStore
from ringcast.runtime.stores.registers import RowRegister
from ringcast.security.secret import Key, Secret
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.simulation.planted import found_a_generation

KEYS = range(8)
started: list[object] = []
STORE: dict[str, Any] = {"split_brain": "store"}
CALLER: dict[str, Any] = {"hosts": [], "config": NodeConfig(task_slots=0), "store": None}
OTHER_SECRET = Secret((Key(sha256(b"another service").digest(), 1_700_000_000),)).render().encode()


class Room(Actor, name="replicas.Room"):
    visits = 0

    async def on_start(self) -> None:
        started.append(self.context.key)

    async def visit(self) -> int:
        self.visits += 1
        return self.visits

    async def epoch(self) -> int:
        return self.context.epoch


class House(Supervisor, name="replicas.House"):
    def children(self) -> list[ChildSpec]:
        return []


class Account(DurableActor[int], name="replicas.Account"):
    async def add(self) -> int:
        self.state += 1
        return self.state


async def visits(node: ClusterNode) -> list[int]:
    return [await node.ref(Room, key).visit() for key in KEYS]


async def balances(node: ClusterNode) -> list[int]:
    return [await node.ref(Account, key).add() for key in KEYS]


async def epochs(node: ClusterNode) -> list[int]:
    return [await node.ref(Room, key).epoch() for key in KEYS]


def takeovers(c: Cluster) -> float:
    return sum(node.stats()["membership_takeovers"] for node in c.running)


def logged(c: Cluster, words: str) -> bool:
    return any(words in f"{entry.event} {entry.values}" for entry in c.sim.log)


def on_server(c: Cluster, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Return the options of a node that goes by the majority, and whose store is like PostgreSQL."""
    monkeypatch.setattr(RowRegister, "is_on_server", True)
    return {"store": c.sim.store}


def apart(c: Cluster, *names: str) -> None:
    """Cut machines off from all others, before their nodes start."""
    c.sim.partition(names, [])


async def never(c: Cluster, condition: Callable[[], bool], seconds: float) -> None:
    with pytest.raises(AssertionError, match="not within"):
        await c.until(condition, seconds, "")


@pytest.mark.parametrize(("size", "lost"), [(2, 1), (5, 3), (3, 2)])
@simulated
async def test_the_survivors_serve_within_ten_seconds(size: int, lost: int) -> None:
    async with cluster(size, **STORE) as c:
        survivor = c.node(-1)
        await balances(survivor)
        await visits(survivor)
        before = await epochs(survivor)
        stay = [c.owner(c.ref(Room, key)) in c.nodes[lost:] for key in KEYS]
        for node in c.nodes[:lost]:
            await c.power_off(node)
        assert await c.settled(within=10) > 3
        assert await balances(survivor) == [2] * len(KEYS)
        assert await visits(survivor) == [1 + stays for stays in stay]
        after = await epochs(survivor)
        assert all(
            new == old if stays else new > max(before) for old, new, stays in zip(before, after, stay, strict=True)
        )
        await c.until(lambda: takeovers(c) == 1, 1, "the takeover is counted")


@pytest.mark.parametrize("carries_on", [True, False])
@pytest.mark.parametrize("size", [2, 4])
@simulated
async def test_spawned_actors_and_pools_return_after_a_takeover_with_their_refs(
    size: int, carries_on: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not carries_on:
        found_a_generation(monkeypatch)
    async with cluster(size, **STORE) as c:
        node = c.node(0)
        stopped, *rooms = [await node.spawn(props(Room), name) for name in ("stopped", "lobby", None, None, None)]
        rooms.append(await node.pool(props(Room), size=2))
        await node.stop(stopped)
        for lost in c.nodes[size // 2 :]:
            await c.power_off(lost)
        await c.until(lambda: takeovers(c) == 1, 10, "a takeover")
        if size > 2 and not carries_on:  # the founder does not have every record
            await c.settled()
            await asyncio.sleep(3)
        assert [await room.visit() for room in rooms] == [1] * len(rooms)
        with pytest.raises(CallError, match="spawn it again"):
            await stopped.visit()


@simulated
async def test_a_node_that_returns_long_after_a_takeover_does_not_bring_stopped_actors_back() -> None:
    async with cluster(2, **STORE) as c:
        room = await c.node(0).spawn(props(Room), "lobby")
        await c.pause(1)
        await asyncio.sleep(20)
        await c.node(0).stop(room)
        await c.resume(1)
        await c.settled()
        await asyncio.sleep(1)
        with pytest.raises(CallError, match="spawn it again"):
            await room.visit()


@simulated
async def test_new_nodes_serve_after_all_were_lost() -> None:
    async with cluster(2, **STORE) as c:
        await balances(c.node(0))
        before = await epochs(c.node(0))
        for node in c.nodes:
            await c.power_off(node)
        began = c.now
        await asyncio.gather(c.add(), c.add())
        assert await balances(c.node(2)) == [2] * len(KEYS)
        assert 5 < c.now - began < 10
        assert min(await epochs(c.node(3))) > max(before)


@simulated
async def test_a_service_scales_to_zero_and_back_without_a_wait_or_a_lower_epoch() -> None:
    async with cluster(3, **STORE) as c:
        before = await epochs(c.node(0))
        await asyncio.gather(*(c.leave(node) for node in c.running))
        began = c.now
        node = await c.add()
        assert min(await epochs(node)) > max(before)
        assert c.now - began < 3
        assert takeovers(c) == 0


@simulated
async def test_nobody_serves_while_the_store_is_away_and_actors_keep_their_memory() -> None:
    async with cluster(3, **STORE) as c:
        await visits(c.node(0))
        events = c.node(0).events()
        await c.degrade_store(refuses=1)
        await asyncio.sleep(5.1)
        assert not any(node.has_lease for node in c.nodes)
        assert isinstance(await anext(events), LeaseLost)
        await asyncio.sleep(15)
        with pytest.raises(Unreachable, match="waits for its store, which says who may serve: simulated store outage"):
            await visits(c.node(0))
        await c.heal_store()
        await c.settled(within=3)
        assert isinstance(await anext(events), LeaseRegained)
        assert await visits(c.node(0)) == [2] * len(KEYS)


@pytest.mark.parametrize("seconds", [8, 20])
@simulated
async def test_calls_with_time_left_wait_out_a_gap(seconds: float) -> None:
    async with cluster(2, **STORE) as c:
        await c.degrade_store(refuses=1)
        await asyncio.sleep(5.1)
        calls = list[asyncio.Future[int]]()
        for _ in range(int(seconds) - 5):
            calls += [asyncio.ensure_future(c.node(0).ref(Account, key).add()) for key in KEYS]
            await asyncio.sleep(1)
        assert not any(node.has_lease for node in c.nodes)
        await c.heal_store()
        assert sum(await asyncio.gather(*calls)) == len(KEYS) * sum(range(int(seconds) - 4))


@simulated
async def test_a_call_whose_time_runs_out_in_a_gap_is_unreachable_and_has_not_run() -> None:
    async with cluster(2, **STORE) as c:
        await visits(c.node(0))
        await c.degrade_store(refuses=1)
        await asyncio.sleep(8)
        for key in KEYS:
            began = c.now
            with pytest.raises(Unreachable, match="waits for its store") as raised:
                await using(c.node(0).ref(Room, key), timeout=3).visit()
            assert (raised.value.certainty, round(c.now - began)) == (NOT_SENT, 3)
        await c.heal_store()
        assert await visits(c.node(0)) == [2] * len(KEYS)


class Worker(Actor, name="replicas.Worker"):
    async def work(self, seconds: float, neighbour: int) -> float:
        """Return the longest pause of a loop that needs the lease."""
        loop, longest = asyncio.get_running_loop(), 0.0
        for _ in range(int(seconds * 10)):
            began = loop.time()
            await asyncio.sleep(0.1)
            await self.context.ref(Room, neighbour).epoch()
            longest = max(longest, loop.time() - began)
        return longest

    async def count(self, items: int) -> AsyncIterator[int]:
        for item in range(items):
            await asyncio.sleep(0.5)
            yield item


@pytest.mark.parametrize(("size", "lost"), [(2, [0]), (2, [1]), (8, [0, 1, 2, 3])])
@simulated
async def test_the_survivors_keep_their_calls_and_streams(size: int, lost: list[int]) -> None:
    async def read(node: Node) -> list[int]:
        return [item async for item in node.ref(Worker, streaming).count(30)]

    async with cluster(size, **STORE) as c:
        stay = [node for number, node in enumerate(c.nodes) if number not in lost]
        streaming, *own = [key for key in range(12) if c.owner(c.ref(Worker, key)) in stay]
        room = next(key for key in range(99) if c.owner(c.ref(Room, key)) in stay)
        work = asyncio.gather(*(stay[0].ref(Worker, key).work(15, room) for key in own))
        items = asyncio.ensure_future(stay[0].run(read))
        await asyncio.sleep(1)
        for number in lost:
            await c.power_off(number)
        await asyncio.sleep(3)
        assert await asyncio.gather(*(stay[0].ref(Room, key).visit() for key in KEYS)) == [1] * len(KEYS)
        assert max(await work) <= 3
        assert await items == list(range(30))


@pytest.mark.parametrize("idempotency_key", [None, "once"])
@simulated
async def test_a_call_that_waited_for_a_view_is_not_passed_back_to_the_lost_owner(
    idempotency_key: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    install = ClusterEvents._install

    def install_late(events: ClusterEvents, view: View) -> None:
        delay = 0 if events._parts.node_id == caller.id else 0.1
        asyncio.get_running_loop().call_later(delay, install, events, view)

    async with cluster(4, **STORE) as c:
        caller = c.node(3)
        keys = [key for key in range(40) if c.owner(c.ref(Room, key)) is c.node(0)]
        for node in c.nodes:  # every node is connected to those that vanish
            await asyncio.gather(*(node.ref(Room, key).epoch() for key in range(40)))
        forwarded = c.node(2).stats()["forwarded"]
        monkeypatch.setattr(ClusterEvents, "_install", install_late)
        await c.power_off(0)
        await c.power_off(1)
        await asyncio.sleep(3)
        rooms = [using(caller.ref(Room, key), idempotency_key=idempotency_key) for key in keys]
        assert await asyncio.gather(*(room.visit() for room in rooms)) == [1] * len(keys)
        assert any(c.owner(c.ref(Room, key)) is c.node(2) for key in keys)
        assert c.node(2).stats()["forwarded"] == forwarded


@simulated
async def test_wait_for_members_waits_for_the_lease_too() -> None:
    async with cluster(2) as c:
        await c.pause(1)
        await asyncio.sleep(5)
        with pytest.raises(TimeoutError, match="has no lease"):
            await c.node(0).run(lambda node: node.wait_for_members(2, 1))
        waiting = asyncio.ensure_future(c.node(0).run(lambda node: node.wait_for_members(2, 10)))
        await c.resume(1)
        await waiting


@simulated
async def test_a_node_that_has_stood_by_for_long_says_so() -> None:
    async with cluster(1, **STORE) as c:
        apart(c, "node-1")
        node = await c.add()
        await asyncio.sleep(60)
        with pytest.raises(CallError, match="without any route to each other are not supported"):
            await using(node.ref(Room, 0), timeout=1).visit()


@pytest.mark.parametrize("lost", [1, 2])
@simulated
async def test_what_ran_on_a_node_that_dies_while_the_store_is_away_starts_when_it_returns(lost: int) -> None:
    async with cluster(3, **STORE) as c:
        node = c.node(0)
        house = await node.supervise(House)
        rooms: list[Any] = [
            await house.add_child(ChildSpec(props(Room), name=str(key), on=LeastLoaded())) for key in KEYS
        ]
        rooms += [await node.spawn(props(Room), str(key), on=LeastLoaded()) for key in KEYS]
        await c.degrade_store(refuses=1)
        await asyncio.sleep(8)
        await c.kill(lost)
        await asyncio.sleep(5)
        await c.heal_store()
        await c.settled(within=3)
        assert all([await using(room, timeout=5).visit() for room in rooms])


@simulated
async def test_an_actor_that_is_spawned_while_the_store_is_away_starts_by_itself_when_it_returns() -> None:
    async with cluster(1, **STORE) as c:
        await c.degrade_store(refuses=1)
        await asyncio.sleep(8)
        started.clear()
        spawning = asyncio.ensure_future(c.node(0).spawn(props(Room), "lobby"))
        await asyncio.sleep(1)
        await c.heal_store()
        await c.until(lambda: bool(started), 3, "the room starts")
        await spawning


@simulated
async def test_a_blocked_loop_causes_no_takeover() -> None:
    async with cluster(2, **STORE) as c:
        await visits(c.node(0))
        for node in c.nodes:
            await c.block(node, 30)
        await never(c, lambda: not all(node.has_lease for node in c.nodes), 31)
        assert await visits(c.node(0)) == [2] * len(KEYS)


@pytest.mark.parametrize("size", [2, 3])
@simulated
async def test_a_member_that_alone_lacks_the_store_gives_its_keys_away_and_returns(size: int) -> None:
    async with cluster(size, **STORE) as c:
        await balances(c.node(1))
        await c.cut_store(0)
        await c.until(lambda: len(c.node(1).members) == size - 1, 12, "the others go on alone")
        assert await balances(c.node(1)) == [2] * len(KEYS)
        await never(c, lambda: c.node(0).has_lease or len(c.node(1).members) == size, 15)
        await c.heal_store()
        await c.settled(within=5)
        assert takeovers(c) == 0


@simulated
async def test_a_minority_with_the_store_takes_over_from_a_majority_without() -> None:
    async with cluster(3, **STORE) as c:
        await c.cut_store(0, 1)
        await c.partition([0, 1], [2])
        await c.until(lambda: not (c.node(0).has_lease or c.node(1).has_lease), 6, "the two stop")
        await c.until(lambda: len(c.node(2).members) == 1, 5, "the third goes on")
        assert await balances(c.node(2)) == [1] * len(KEYS)
        await c.heal_store()
        await never(c, lambda: c.node(0).has_lease or c.node(1).has_lease, 10)
        await c.heal()
        await c.settled(within=10)
        assert await balances(c.node(0)) == [2] * len(KEYS)


@pytest.mark.parametrize("split_brain", ["store", "majority"])
@simulated
async def test_a_node_without_a_route_stands_by_and_its_calls_wait_for_the_hand_over(
    split_brain: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(0, split_brain=split_brain) as c:
        old = await c.add(**on_server(c, monkeypatch))
        await balances(old)
        apart(c, "node-1")
        new = await c.add(store=c.sim.store)
        assert not new.has_lease
        assert [member.id for member in new.members] == [new.id]
        with pytest.raises(CallError, match=f"at {old.address}: none of them answers, so this node stands by"):
            await using(new.ref(Account, 0), timeout=1).add()
        assert logged(c, "RINGCAST_LISTEN")

        async def hold_lock(node: Node) -> None:
            async with node.lock("report"):
                pass

        work = balances(new), new.run(hold_lock)
        waiting = [asyncio.ensure_future(one) for one in work]
        await never(c, lambda: any(one.done() for one in waiting), 10)
        await c.leave(old)
        assert await asyncio.wait_for(waiting[0], 1) == [2] * len(KEYS)
        await asyncio.gather(*waiting)


@pytest.mark.parametrize("ending", ["hand-over", "route"])
@simulated
async def test_what_a_node_spawns_while_it_stands_by_starts_when_it_is_a_member(ending: str) -> None:
    async with cluster(1, **STORE) as c:
        await (await c.node(0).spawn(props(Room), "lobby")).visit()
        apart(c, "node-1")
        node = await c.add()
        began = c.now
        house = await node.supervise(House)
        rooms = [await node.spawn(props(Room), "lobby"), await node.spawn(props(Room)), await node.pool(props(Room))]
        assert c.now - began < 0.1
        await asyncio.sleep(25)
        early = asyncio.gather(*(room.visit() for room in rooms))
        await asyncio.sleep(10)
        await (c.leave(0) if ending == "hand-over" else c.heal())
        assert await early == [1 if ending == "hand-over" else 2, 1, 1]
        await house.add_child(ChildSpec(props(Room), name="attic"))


@simulated
async def test_a_node_that_stands_by_joins_once_there_is_a_route_or_leaves_at_once() -> None:
    async with cluster(1, **STORE) as c:
        await visits(c.node(0))
        apart(c, "node-1", "node-2")
        joining, leaving = await asyncio.gather(c.add(), c.add())
        began = c.now
        await leaving.run(lambda node: node.leave())
        assert c.now - began < 0.5
        await c.kill(leaving)
        await c.heal()
        await c.settled(within=10)
        assert joining.view.lineage == c.node(0).view.lineage
        assert takeovers(c) == 0


@simulated
async def test_a_majority_goes_on_without_the_store_and_yields_to_a_generation_that_has_taken_the_row(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster(0) as c:
        options = on_server(c, monkeypatch)
        first, second = await c.add(**options), await c.add(**options)
        await c.cut_store(first, second)
        apart(c, "node-2")
        third = await c.add(**options)
        assert third.has_lease
        assert await visits(first) == [1] * len(KEYS)
        await c.heal_store()
        await c.until(lambda: not first.has_lease and not second.has_lease, 3, "they yield")
        await never(c, lambda: first.has_lease or second.has_lease or not third.has_lease, 15)
        await c.heal()
        await c.settled(within=10)


@simulated
async def test_services_with_one_cluster_name_and_two_secrets_share_a_store(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(0) as c:
        options = on_server(c, monkeypatch)
        first, second = await c.add(**options), await c.add(secret=OTHER_SECRET, hosts=[], **options)
        await never(c, lambda: not (first.has_lease and second.has_lease), 15)
        assert logged(c, "a cluster with this name and another secret uses the store")
        await c.leave(second)
        third = await c.add(secret=OTHER_SECRET, **options | STORE)
        with pytest.raises(CallError, match="a cluster with this name and another secret uses the store"):
            await using(third.ref(Room, 0), timeout=1).visit()
        await c.leave(first)
        await c.until(lambda: third.has_lease, 2, "it takes the row")


@simulated
async def test_a_replica_with_a_new_secret_stands_by_until_the_old_ones_have_left(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with cluster(0) as c:
        options = on_server(c, monkeypatch)
        old = await c.add(**options)
        await balances(old)
        new = [await c.add(secret=OTHER_SECRET, **options) for _ in range(2)]
        await never(c, lambda: any(node.has_lease for node in new), 15)
        with pytest.raises(CallError, match="ringcast secret rotate"):
            await using(new[0].ref(Account, 0), timeout=1).add()
        await c.leave(old)
        await c.settled(within=5)
        assert await balances(new[1]) == [2] * len(KEYS)


@simulated
async def test_the_store_decides_only_while_all_members_ask_for_it() -> None:
    async with cluster(2, **STORE) as c:
        await visits(c.node(0))
        other = await c.add(split_brain="majority")
        await c.degrade_store(refuses=1)
        await never(c, lambda: not all(node.has_lease for node in c.nodes), 10)
        await c.heal_store()
        await c.partition([0], [1, 2])
        await never(c, lambda: takeovers(c) > 0, 15)
        await c.heal()
        await c.settled()
        await c.leave(other)
        await c.power_off(1)
        await c.settled(within=10)


@simulated
async def test_a_caller_without_a_store_serves_only_beside_a_member_that_reaches_it() -> None:
    async with cluster(2, **STORE) as c:
        caller = await c.add(**CALLER)
        assert await balances(caller) == [1] * len(KEYS)
        await never(c, lambda: not caller.has_lease, 5)
        await c.cut_store(0)
        await c.partition([0, caller], [1])
        await c.until(lambda: not (c.node(0).has_lease or caller.has_lease), 6, "the two stop")
        await c.until(lambda: len(c.node(1).members) == 1, 5, "the other host takes over")
        await c.power_off(0)
        await c.heal()
        await c.settled(within=15)
        assert await balances(caller) == [2] * len(KEYS)


@simulated
async def test_a_store_of_the_application_s_own_can_decide() -> None:
    store = MemoryStore("own")
    async with cluster(2, store=store, **STORE) as c:
        await balances(c.node(0))
        await c.power_off(0)
        await c.settled(within=10)
        assert await balances(c.node(1)) == [2] * len(KEYS)


@simulated
async def test_the_time_until_a_takeover_can_be_set() -> None:
    async with cluster(2, config=NodeConfig(takeover_after=20), **STORE) as c:
        await c.degrade_store(refuses=1)
        await never(c, lambda: not all(node.has_lease for node in c.nodes), 10)
        await c.heal_store()
        await c.power_off(0)
        assert 20 < await c.settled() < 30


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (STORE, "needs a store that all nodes share"),
        (STORE | CALLER | {"config": NodeConfig()}, "needs a store that all nodes share"),
        ({"config": NodeConfig(takeover_after=1.5)}, "at least 2 seconds"),
    ],
)
def test_settings_that_cannot_work_are_refused(options: dict[str, Any], said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        Node(**options)


@simulated
async def test_a_node_starts_at_once_although_its_takeover_takes_long() -> None:
    async with cluster(1, config=NodeConfig(takeover_after=30), **STORE) as c:
        await c.power_off(0)
        began = c.now
        node = await c.add()
        assert (c.now - began < 10, node.has_lease) == (True, False)
        await c.settled(within=35)


class Street(Supervisor, name="replicas.Street"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Room), name=f"room{number}") for number in range(4)]


@pytest.mark.parametrize("survivor", [0, 3])
@simulated
async def test_a_tree_that_outlives_all_its_records_is_whole_and_runs_once(survivor: int) -> None:
    async with cluster(6, **STORE) as c:
        node, names = c.node(survivor), [f"street{number}" for number in range(40)]
        streets = {name: await node.supervise(Street, name) for name in names}
        here = [name for name, street in streets.items() if c.owner(street) is node]
        # So many that the survivor gets some, even if the ring has given it more trees than the others.
        rooms = [await node.spawn(props(Room), name=f"lone{number}", on=LeastLoaded()) for number in range(90)]
        kept = {number: room for number, room in enumerate(rooms) if c.owner(room) is node and await room.visit()}
        for other in c.running:
            if other is not node:
                await c.power_off(other)
        await asyncio.sleep(20)
        assert logged(c, "all nodes that knew its tree were lost at once")
        for name in here:
            assert all([await (await streets[name].child(f"room{number}")).visit() for number in range(4)])
        await c.add()
        assert kept
        for number in kept:
            assert await (await node.spawn(props(Room), name=f"lone{number}")).visit() == 2


@pytest.mark.slow
@simulated
async def test_actors_keep_their_names_when_their_holders_are_removed_in_several_views() -> None:
    async with cluster(7, **STORE) as c:
        node, lost = c.node(0), c.nodes[4:]
        rooms = {name: await node.spawn(props(Room), name=name, on=LeastLoaded()) for name in map(str, range(300))}
        kept = [name for name, room in rooms.items() if c.owner(room) not in lost and await room.visit()]
        for other in lost:
            await c.power_off(other)
            await asyncio.sleep(0.8)
        await asyncio.sleep(15)
        assert {await (await node.spawn(props(Room), name=name)).visit() for name in kept} == {2}


@pytest.mark.slow
@simulated
async def test_no_supervisor_restarts_if_there_was_time_to_copy_its_record() -> None:
    async with cluster(5, **STORE) as c:
        for number in range(80):
            await c.node(0).spawn(props(Street), name=f"street{number}", on=LeastLoaded())
        for other in c.nodes[2:]:
            await c.power_off(other)
            await asyncio.sleep(12)
        assert not logged(c, "all nodes that knew its tree were lost at once")

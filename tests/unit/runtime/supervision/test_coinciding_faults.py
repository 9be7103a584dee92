"""Notices, idempotency keys, children and trees outlive two ordinary things that coincide."""

from __future__ import annotations

import asyncio
import enum
from dataclasses import dataclass, field
from typing import Any

import pytest

from ringcast import Actor, ChildSpec, DurableActor, Node, Supervisor, props, tell, using, watching
from ringcast.testing import Cluster, ClusterNode, Quality, cluster, simulated

HERE = [__name__]


@dataclass
class Seen:
    told: list[str] = field(default_factory=list[str])
    running: list[str] = field(default_factory=list[str])
    is_closing: bool = False
    cannot_start: bool = False


seen = Seen()


@pytest.fixture(autouse=True)
def _afresh() -> None:
    vars(seen).update(vars(Seen()))


class Job(Actor, idle_after=5):
    async def ping(self) -> None: ...

    async def end_after(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        await self.context.stop(self.context.me)


class Watcher(Actor, idle_after=1):
    async def follow(self, job: Any) -> None:
        await self.context.watch(job)

    async def on_start(self) -> None:
        if seen.cannot_start:
            raise ConnectionError("the database is away")

    async def on_stop(self, reason: str) -> None:
        seen.is_closing = True
        await asyncio.sleep(0.5)

    async def on_terminated(self, ref: Any, reason: str) -> None:
        seen.told.append(reason)


def key_on(c: Cluster, cls: type[Any], node: ClusterNode) -> int:
    return next(key for key in range(999) if c.owner(c.ref(cls, key)) is node)


async def watch_from(node: ClusterNode, key: int) -> asyncio.Task[None]:
    async def watch(node: Node) -> None:
        async with watching(node.ref(Job, key)) as ended:
            seen.told.append(await ended)

    task = asyncio.create_task(node.run(watch))
    await asyncio.sleep(0.5)
    return task


@pytest.mark.parametrize("obstacle", ["goes idle", "cannot start"])
@simulated
async def test_a_notice_outlives_the_activation_of_its_watcher(obstacle: str) -> None:
    async with cluster(1, hosts=HERE) as c:
        job = await c.node(0).spawn(props(Job))
        await c.ref(Watcher, 1).follow(job)
        await c.until(lambda: seen.is_closing, 30, "the watcher goes idle")
        if obstacle == "cannot start":
            await asyncio.sleep(2)
            seen.cannot_start = True
        await c.node(0).stop(job)
        await asyncio.sleep(3)
        seen.cannot_start = False
        await asyncio.sleep(15)
        assert seen.told == ["stopped"]
        assert not list(c.node(0).dead_letters)


@simulated
async def test_a_notice_outlives_its_connection() -> None:
    async with cluster(2, hosts=HERE) as c:
        key = key_on(c, Job, c.node(1))
        await c.ref(Job, key).ping()
        c.sim.network.quality = Quality(delay=0.02, jitter=0)
        task = await watch_from(c.node(0), key)
        await c.node(1).stop(c.node(1).ref(Job, key))
        await asyncio.sleep(0.005)
        c.sim.reset("node-0", "node-1")
        await asyncio.wait_for(task, 5)
        assert seen.told == ["stopped"]


@simulated
async def test_stopping_an_idle_actor_tells_its_watchers() -> None:
    async with cluster(1, hosts=HERE) as c:
        await c.ref(Job, 1).ping()
        task = await watch_from(c.node(0), 1)
        await c.until(lambda: not c.node(0).stats()["actors"], 30, "the actor goes idle")
        await c.node(0).stop(c.ref(Job, 1))
        await asyncio.wait_for(task, 5)
        assert seen.told == ["stopped"]


@simulated
async def test_an_end_in_the_last_turn_before_a_move_is_told() -> None:
    async with cluster(3, hosts=HERE) as c:
        key = key_on(c, Job, c.node(2))
        task = await watch_from(c.node(0), key)
        await tell(c.ref(Job, key).end_after, 1.0)
        await c.leave(2)
        await asyncio.wait_for(task, 5)
        assert len(seen.told) == 1


class Slow(Actor):
    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(1.5)
        seen.told.append(reason)


@simulated
async def test_an_actor_that_is_in_on_stop_when_its_time_for_a_move_ends_still_moves() -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        key = key_on(c, Slow, c.node(1))
        await c.leave(1)
        await tell(c.ref(Slow, key).work, 2.0)
        await c.start(1)
        await using(c.ref(Slow, key), timeout=5).work(0)
        assert seen.told == ["moved"]


@simulated
async def test_a_join_does_not_report_a_living_actor_as_lost() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        job, watcher = c.ref(Job, key_on(c, Job, c.node(0))), c.ref(Watcher, key_on(c, Watcher, c.node(2)))
        await c.leave(2)
        await watcher.follow(job)
        await c.start(2)
        watchers, later = c.node(2).node._parts.supervision.watchers, ["a node of a later view", 1]
        assert not await c.node(2).run(
            lambda _: watchers.moves._on_handover(("Other", 0), ("Job", 0), None, later, 1, None)
        )
        await asyncio.sleep(3)
        assert not seen.told


@simulated
async def test_a_watch_follows_an_actor_that_moves_again_before_the_watch_has_caught_up() -> None:
    async with cluster(3, hosts=HERE, data_dir="/data") as c:
        job, watcher = c.ref(Job, key_on(c, Job, c.node(2))), c.ref(Watcher, key_on(c, Watcher, c.node(0)))
        till = c.ref(Till, key_on(c, Till, c.node(2)))
        await c.leave(2)
        await watcher.follow(job)
        await c.block(1, 3)  # it backs the watch up
        await c.start(2)
        await tell(till.wait, 6)  # the leave outlasts the block
        await asyncio.sleep(0.5)
        await c.leave(2)
        await asyncio.sleep(2)
        assert not seen.told
        await c.node(0).stop(job)
        await c.until(lambda: seen.told == ["stopped"], 5, "the watcher is told")


class Till(Actor):
    def __init__(self) -> None:
        self._count = 0

    async def trip(self, how: str) -> None:
        await asyncio.sleep(0.2)
        if how == "fails":
            raise ValueError("bad input")
        await self.context.stop(self.context.me)

    async def wait(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def charge(self) -> int:
        self._count += 1
        return self._count


@pytest.mark.parametrize("how", ["fails", "stops"])
@simulated
async def test_the_key_of_a_waiting_call_is_known_to_the_next_activation(how: str) -> None:
    async with cluster(1, hosts=HERE) as c:

        async def work(node: Node) -> list[int]:
            till = node.ref(Till, 1)
            await using(till, idempotency_key="before").charge()
            await tell(till.trip, how)
            return [await using(till, idempotency_key=key).charge() for key in ("order", "order", "before")]

        assert await c.node(0).run(work) == [1, 1, 2]


class Region(enum.StrEnum):
    EU = "eu"


class Currency(str, enum.Enum):  # noqa: UP042
    EUR = "eur"


class Size(enum.IntEnum):
    SMALL = 1


class Keyed(DurableActor[int]):
    async def key(self) -> str:
        self.state += 1
        return repr(self.context.key)


@simulated
async def test_an_enum_key_of_the_actor_s_module_keeps_its_class_on_every_node() -> None:
    async with cluster(2, hosts=HERE) as c:
        keys: list[tuple[Any, Any]] = [(Region.EU, "eu"), (Currency.EUR, "eur"), ((Size.SMALL, "x"), (1, "x"))]
        for key, plain in keys:
            shown = plain if key is Currency.EUR else key  # that member formats as its name
            for node in c.nodes:
                assert await node.ref(Keyed, key).key() == repr(shown)
                await node.stop(node.ref(Keyed, plain))
        assert c.ref(Keyed, Region.EU) == c.ref(Keyed, "eu")


class Worker(Actor):
    async def on_start(self) -> None:
        seen.running.append(self.context.key)

    async def on_stop(self, reason: str) -> None:
        seen.running.remove(self.context.key)


class Tree(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Worker), name="first")]


@simulated
async def test_a_child_that_is_added_while_a_node_is_lost_belongs_to_its_supervisor() -> None:
    async with cluster(4, hosts=HERE) as c:
        tree = await c.node(0).supervise(Tree)
        lost = next(node for node in c.nodes[1:] if node is not c.owner(tree))
        await c.power_off(lost)
        await asyncio.sleep(1)
        names = [f"extra{number}" for number in range(4)]
        for name in names:
            await tree.add_child(ChildSpec(props(Worker), name=name))
        await c.settled()
        assert [await tree.remove_child(name) for name in names] == [True] * 4
        assert not set(names) & set(seen.running)


@simulated
async def test_trees_return_after_a_merge_unless_they_were_stopped() -> None:
    async with cluster(3, hosts=HERE) as c:
        await asyncio.gather(*(c.leave(node) for node in c.nodes))
        await c.partition([0, 1], [2])
        for node in c.nodes:
            await c.start(node)
        small = c.node(2)
        await small.supervise(Tree, "kept")
        await small.stop(await small.supervise(Tree, "stopped"))
        await c.until(lambda: seen.running == ["first"], 5, "one tree runs")
        generation = small.view.lineage
        await c.heal()
        await c.settled(120)
        await asyncio.sleep(5)
        assert small.view.lineage != generation
        assert seen.running == ["first"]

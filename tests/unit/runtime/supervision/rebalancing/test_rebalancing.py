"""Spawned actors with ``rebalance=True`` spread over a simulated cluster, and their callers notice nothing."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

import pytest

from ringcast import (
    TEMPORARY,
    Actor,
    ChildSpec,
    CodecError,
    DurableActor,
    Labels,
    LeastLoaded,
    Local,
    Near,
    NodeConfig,
    OneForAll,
    Supervisor,
    handler,
    props,
    tell,
    using,
)
from ringcast.discovery.profile import LAN
from ringcast.runtime.registry.leader import Leader
from ringcast.runtime.registry.registry import Registry
from ringcast.runtime.supervision.spawning import hosting
from ringcast.testing import Cluster, cluster, run, simulated

CONFIG = NodeConfig(task_slots=0)
CALM = replace(LAN, probe_interval=4.0, probe_timeout=1.0, gossip_interval=0.5, lease=16.0, renewal=4.0)
"""Few probes and renewals, which would take most of a test's time."""


@dataclass
class Scene:
    """What the actors of one test see and do."""

    broken: dict[str, str] = field(default_factory=dict[str, str])
    """How a camera fails to start, by node id."""
    failed_starts: int = 0
    start_seconds: float = 0.0
    stops: Counter[str] = field(default_factory=Counter[str])
    has_moved: asyncio.Event = field(default_factory=asyncio.Event)
    notices: list[tuple[object, str]] = field(default_factory=list[tuple[object, str]])
    driver_events: list[tuple[object, str]] = field(default_factory=list[tuple[object, str]])


scene = Scene()


@pytest.fixture(autouse=True)
def new_scene() -> None:
    vars(scene).update(vars(Scene()))


class Camera(Actor, rebalance=True):
    async def on_start(self) -> None:
        how = scene.broken.get(self.context.node_id)
        scene.failed_starts += how is not None
        if scene.start_seconds:
            await asyncio.sleep(scene.start_seconds)
        if how == "raises":
            raise OSError("no such device")
        if how == "hangs":
            await asyncio.Event().wait()
        if how == "task":
            self.context.create_task(self._open_device())

    async def _open_device(self) -> None:
        await asyncio.sleep(0.2)
        raise OSError("no such device")

    async def on_stop(self, reason: str) -> None:
        scene.stops[reason] += 1
        if reason == "moved":
            scene.has_moved.set()

    async def on_terminated(self, ref: Any, reason: str) -> None:
        scene.notices.append((self.context.key, reason))

    async def where(self, seconds: float = 0.0) -> str:
        await asyncio.sleep(seconds)
        return self.context.node_id

    async def follow(self, ref: Any) -> None:
        await self.context.watch(ref)

    async def fail(self) -> None:
        raise LookupError("told to")

    async def spawn_child(self, after: float) -> None:
        await asyncio.sleep(after)
        await self.context.spawn(props(FixedCamera), "child", on=Local())

    @handler(background=True)
    async def record(self) -> None:
        await asyncio.sleep(100)

    @handler(read_only=True, timeout=60)
    async def look(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @handler(read_only=True)
    async def frames(self) -> AsyncIterator[int]:
        for number in range(100):
            await asyncio.sleep(1)
            yield number


class FixedCamera(Camera, rebalance=False):
    pass


class Driver:
    def __init__(self, key: object) -> None:
        self._key = key

    def __enter__(self) -> Driver:
        scene.driver_events.append((self._key, "enters"))
        return self

    def __exit__(self, *error: object) -> None:
        time.sleep(1)
        scene.driver_events.append((self._key, "has exited"))


class IsolatedCamera(Camera):
    async def on_start(self) -> None:
        self.driver = await self.context.isolate(Driver, self.context.key)
        await super().on_start()


class Meter(DurableActor[int], name="rebalancing.Meter", rebalance=True):
    async def where(self, seconds: float = 0.0) -> str:
        self.state += 1
        return self.context.node_id

    @handler(resumable=True)
    async def calibrate(self) -> None:
        await self.context.sleep(45, name="settle")


class Cameras(Supervisor, supervision=OneForAll(max_restarts=0)):
    """Fails at the first restart that is counted."""

    def __init__(self, count: int) -> None:
        self._count = count

    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Camera), name=str(number)) for number in range(self._count)]

    async def all(self) -> list[Any]:
        return list(self.context.children.values())


async def tree_of(c: Cluster, count: int) -> list[Any]:
    tree = await c.node(0).spawn(props(Cameras, count), "cameras")
    return await tree.all()


async def spread(c: Cluster, refs: list[Any]) -> list[int]:
    counts = Counter(await asyncio.gather(*(ref.where() for ref in refs)))
    return [counts[node.id] for node in c.running]


@contextlib.asynccontextmanager
async def calling(refs: list[Any], patience: float = 5.0) -> AsyncGenerator[None]:
    """Keep each actor busy, with a further call in its mailbox. Raise the error of any call."""
    is_over = False

    async def call(ref: Any) -> None:
        while not is_over:
            await using(ref, timeout=patience).where(0.7)
            await asyncio.sleep(0.1)

    async with asyncio.TaskGroup() as callers:
        for ref in refs * 2:
            callers.create_task(call(ref))
        yield
        is_over = True


@pytest.mark.slow
@simulated(profile=CALM)
async def test_children_spread_after_two_machines_restart_in_turn() -> None:
    async with cluster(2, config=CONFIG) as c:
        await tree_of(c, 12)
        for node in c.nodes:
            await c.leave(node)
            await c.start(node)
            await asyncio.sleep(5)
        refs = await tree_of(c, 12)
        assert await spread(c, refs) == [12, 0]
        async with calling(refs):
            await asyncio.sleep(60)
        assert await spread(c, refs) == [6, 6]
        assert scene.stops["moved"] == 6


@pytest.mark.slow
@simulated(profile=CALM)
async def test_children_spread_to_a_machine_that_returns_after_a_crash() -> None:
    async with cluster(3, config=CONFIG) as c:
        refs = await tree_of(c, 12)
        await c.kill(2)
        await asyncio.sleep(20)
        await c.start(2)
        async with calling(refs):
            await asyncio.sleep(60)
        assert await spread(c, refs) == [4, 4, 4]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["raises", "task", "hangs"])
@simulated(profile=CALM)
async def test_a_child_that_cannot_start_returns_and_its_new_node_gets_none_until_it_restarts(how: str) -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = await tree_of(c, 4)
        scene.broken[(await c.add()).id] = how
        scene.start_seconds = 0.1
        async with calling(refs, patience=400):
            await asyncio.sleep(400 if how == "hangs" else 100)
        assert await spread(c, refs) == [4, 0]
        assert scene.failed_starts == 1
        assert [node.stats()["restarts"] for node in c.running] == [0, 0]

        scene.broken.clear()
        await c.leave(1)
        await c.start(1)
        await asyncio.sleep(65)
        assert await spread(c, refs) == [2, 2]


@pytest.mark.slow
@simulated(profile=CALM)
async def test_a_durable_actor_returns_from_a_node_without_the_store() -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = [await c.node(0).spawn(props(Meter), name) for name in "ab"]
        await c.cut_store(await c.add())
        async with calling(refs, patience=60):
            await asyncio.sleep(70)
        assert await spread(c, refs) == [2, 0]
        await c.heal_store()


@simulated(profile=CALM)
async def test_a_failed_handler_after_a_move_restarts_the_actor_as_usual() -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = [await c.node(0).spawn(props(Camera)) for _ in range(2)]
        await c.add()
        await scene.has_moved.wait()
        for ref in refs:
            await tell(ref.fail)
        await asyncio.sleep(2)
        assert await spread(c, refs) == [1, 1]
        assert [node.stats()["restarts"] for node in c.running] == [1, 1]


@pytest.mark.parametrize("returns", [False, True])
@simulated(profile=CALM)
async def test_watches_of_and_on_a_moved_actor_stay(returns: bool) -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = await tree_of(c, 2)
        watcher = await c.node(0).spawn(props(FixedCamera), "watcher")
        targets = [await c.node(0).spawn(props(FixedCamera), "target"), c.ref(Meter, "target")]
        for ref in refs:
            await watcher.follow(ref)
            for target in targets:
                await ref.follow(target)
        node = await c.add()
        if returns:
            scene.broken[node.id] = "raises"
        await scene.has_moved.wait()
        await asyncio.sleep(5)
        assert not scene.notices
        for ref in [*targets, *refs]:
            await c.node(0).stop(ref)
            await asyncio.sleep(0.1)
        assert Counter(scene.notices) == {(key, "stopped"): 2 for key in ("0", "1", "watcher")}


@pytest.mark.slow
@pytest.mark.parametrize("returns", [False, True])
@simulated(profile=CALM)
async def test_an_isolated_driver_has_exited_before_the_next_one_enters(returns: bool) -> None:
    async with cluster(1, config=CONFIG) as c:
        for name in "ab":
            await c.node(0).spawn(props(IsolatedCamera), name)
        node = await c.add()
        if returns:
            scene.broken[node.id] = "raises"
        await asyncio.sleep(65)
        assert [event for _, event in scene.driver_events[2:]] == ["has exited", "enters"] * (1 + returns)


@pytest.mark.slow
@simulated(profile=CALM)
async def test_actors_that_are_tied_to_their_node_stay() -> None:
    async with cluster(1, config=CONFIG, labels={"gpu": "1"}) as c:
        node = c.node(0)
        await node.pool(props(Camera), per_node=3, on=Labels(gpu="1"))
        for _ in range(3):
            fixed = await node.spawn(props(FixedCamera))
            for on in (Local(), Near(fixed), Labels(gpu="1")):
                await node.spawn(props(Camera), on=on)
            await node.spawn(props(Camera), restart=TEMPORARY)
            parent = await node.spawn(props(Camera))
            await tell(parent.spawn_child, 40)  # in the turn for which a move would wait
        await c.add(labels={})
        await asyncio.sleep(100)
        assert not scene.stops


@pytest.mark.slow
@simulated(profile=CALM)
async def test_streams_background_calls_and_long_turns_finish_first() -> None:
    async def count_frames(ref: Any) -> int:
        return len([frame async for frame in ref.frames()])

    async with cluster(1, config=CONFIG) as c:
        refs = [using(ref, timeout=200) for ref in await tree_of(c, 3)]
        await c.add()
        results = await asyncio.gather(count_frames(refs[0]), refs[1].record(), refs[2].where(100))
        assert list(results) == [100, None, c.node(0).id]
        await asyncio.sleep(35)
        assert await spread(c, refs) == [2, 1]


@pytest.mark.slow
@pytest.mark.parametrize("returns", [False, True])
@simulated(profile=CALM)
async def test_a_pool_keeps_answering_while_its_actors_load_on_a_new_node(returns: bool) -> None:
    async with cluster(1, config=CONFIG) as c:
        pool = await c.node(0).pool(props(Camera), size=4, name="models")
        node = await c.add()
        scene.start_seconds = 15
        if returns:
            scene.broken[node.id] = "raises"
        async with calling([pool] * 3):
            await asyncio.sleep(90)
        assert scene.stops == {"moved": 1 if returns else 2}
        nodes = await asyncio.gather(*(pool.where(1) for _ in range(4)))
        assert nodes.count(node.id) == (0 if returns else 2)


@pytest.mark.slow
@simulated(profile=CALM, tls=True)
async def test_a_class_that_is_sent_by_value_spreads() -> None:
    class Lamp(Actor, rebalance=True):
        async def where(self) -> str:
            return self.context.node_id

    async with cluster(1, config=CONFIG) as c:
        refs = [await c.node(0).spawn(props(Lamp)) for _ in range(4)]
        await c.add()
        await asyncio.sleep(65)
        assert await spread(c, refs) == [2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(18))
def test_each_child_runs_once_after_a_fault_in_the_middle_of_a_move(seed: int) -> None:
    rng = Random(seed)

    async def main() -> None:
        async with cluster(2, config=CONFIG) as c:
            await tree_of(c, 6)
            taker = await c.add()
            victim = rng.choice(c.nodes)
            others = [node for node in c.nodes if node is not victim]
            fault = ("partition", "kill", "leave", "join", "reset", "block")[seed % 6]
            returns = fault in ("join", "reset", "block") and rng.random() < 0.5
            if returns:
                scene.broken[taker.id] = "raises"
            await scene.has_moved.wait()
            await asyncio.sleep(rng.choice([0, 0.0003, 0.001, 0.002]))
            match fault:
                case "partition":
                    await c.partition([victim], others)
                    await asyncio.sleep(rng.choice([3, 60]))
                    await c.heal()
                case "kill":
                    await c.kill(victim)
                case "leave":
                    await c.leave(victim)
                case "join":
                    await c.add()
                case "reset":
                    for other in others:
                        await c.reset(victim, other)
                case _:
                    await c.block(victim, 6)
            await asyncio.sleep(100)

            tree = await c.running[0].spawn(props(Cameras, 6), "cameras")
            counts = await spread(c, await tree.all())
            if returns:
                assert counts.pop(2) == 0
            assert sum(counts) == 6
            assert max(counts) - min(counts) <= 1
            assert sum(node.stats()["actors"] for node in c.running) == 7
            assert not scene.stops["restarting"]

    run(main, seed, profile=CALM)


@pytest.mark.slow
@simulated(profile=CALM)
async def test_an_outdated_order_does_not_start_an_actor_that_has_left(monkeypatch: pytest.MonkeyPatch) -> None:
    moved = Registry.moved

    async def moved_after_a_change_of_leader(registry: Any, row_id: Any, host: Any, move: Any) -> Any:
        replicas = registry.starts._leader.replicas
        await registry.starts._begin(host[0], replicas.view.number, [replicas.row(row_id)], {}, (), True)
        return await moved(registry, row_id, host, move)

    monkeypatch.setattr(Registry, "moved", moved_after_a_change_of_leader)
    async with cluster(1, config=CONFIG) as c:
        await tree_of(c, 2)
        await c.add()
        await scene.has_moved.wait()
        await asyncio.sleep(0.5)
        assert [node.stats()["actors"] for node in c.running] == [2, 1]


@pytest.mark.slow
@simulated(profile=CALM)
async def test_no_actor_is_lost_if_the_leader_ignores_its_target(monkeypatch: pytest.MonkeyPatch) -> None:
    # Such a leader may choose the node that the actor has just left.
    monkeypatch.setattr(
        Leader, "moved", lambda leader, token, row, host, _, now: leader.released(token, row, host, now)
    )
    async with cluster(1, config=CONFIG) as c:
        refs = await tree_of(c, 12)
        await c.add()
        await asyncio.sleep(50)
        _, arrived = await spread(c, refs)
        assert arrived < scene.stops["moved"]
        assert sum(node.stats()["actors"] for node in c.running) == 13


@pytest.mark.slow
@simulated(profile=CALM)
async def test_a_child_returns_from_a_node_that_cannot_decode_its_arguments(monkeypatch: pytest.MonkeyPatch) -> None:
    decode = vars(hosting)["arguments_in"]

    def decode_on_first_node(*args: Any) -> Any:
        if c.here() is not c.node(0):
            raise CodecError("a module is missing")
        return decode(*args)

    monkeypatch.setattr(hosting, "arguments_in", decode_on_first_node)
    async with cluster(1, config=CONFIG) as c:
        refs = await tree_of(c, 2)
        await c.add()
        async with calling(refs):
            await asyncio.sleep(70)
        assert await spread(c, refs) == [2, 0]
        assert scene.stops == {"moved": 1}


@pytest.mark.slow
@simulated(profile=CALM)
async def test_three_thousand_children_spread_within_two_minutes() -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = await tree_of(c, 3000)
        await c.add()
        await c.add()
        await asyncio.sleep(120)
        counts = await spread(c, refs)
        assert max(counts) - min(counts) <= max(counts) // 20
        assert scene.stops == {"moved": 3000 - counts[0]}


@simulated(profile=CALM)
async def test_the_least_loaded_children_of_a_lost_node_go_to_several_survivors() -> None:
    async with cluster(3, config=CONFIG) as c:
        tree = await c.node(0).spawn(props(Cameras, 0), "cameras", on=Local())
        for number in range(12):
            await tree.add_child(ChildSpec(props(FixedCamera), name=str(number), on=LeastLoaded()))
        await c.kill(2)
        await asyncio.sleep(5)
        assert sorted(await spread(c, await tree.all())) in ([6, 6], [5, 7])


@pytest.mark.slow
@simulated(profile=CALM)
async def test_an_actor_stays_while_a_caller_waits_for_its_sleeping_run() -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = [await c.node(0).spawn(props(Meter), name) for name in "ab"]
        await c.add()
        await asyncio.gather(*(using(ref, timeout=60).calibrate() for ref in refs))
        await asyncio.sleep(30)
        assert await spread(c, refs) == [1, 1]


@pytest.mark.slow
@simulated(profile=CALM)
async def test_a_long_reader_that_begins_just_before_a_move_does_not_hold_up_other_readers() -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = await tree_of(c, 2)
        await c.add()
        await asyncio.sleep(28)
        long_reads = asyncio.gather(*(using(ref, timeout=60).look(25) for ref in refs))
        while not long_reads.done():
            await asyncio.gather(*(using(ref, timeout=6).look(1) for ref in refs))
        await long_reads
        await asyncio.sleep(30)
        assert await spread(c, refs) == [1, 1]


class Recorder(Camera):
    async def note(self, text: str) -> None:
        scene.notices.append((self.context.key, text))


@pytest.mark.parametrize("count", [1, 40])
@simulated(profile=CALM)
async def test_a_sender_that_only_tells_stops_depending_on_the_former_node(count: int) -> None:
    async with cluster(1, config=CONFIG) as c:
        refs = [await c.node(0).spawn(props(Recorder), name) for name in "ab"]
        sender = await c.add(hosts=[])
        await c.settled()
        senders_refs = [await sender.lookup(Recorder, name) for name in "ab"]
        await c.add()
        await scene.has_moved.wait()
        await asyncio.sleep(1)
        [moved] = [index for index, ref in enumerate(refs) if await ref.where() == c.node(2).id]

        for number in range(count):
            await tell(senders_refs[moved].note, str(number))
            await asyncio.sleep(0.0005)
        await asyncio.sleep(1)
        await c.pause(0)
        await tell(senders_refs[moved].note, str(count))
        await asyncio.sleep(0.1)
        assert [text for _, text in scene.notices] == [str(number) for number in range(count + 1)]
        await c.resume(0)

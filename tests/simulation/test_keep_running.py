"""`keep_running` and `create_task` under failures, moves, kills and partitions."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest

from ringcast import Actor, CallError, DurableActor, handler, props
from ringcast.actors.placement import Labels
from ringcast.runtime.reports.rows import describe_cell
from ringcast.testing import Cluster, ClusterNode, Quality, cluster, simulated

beats: Counter[Any] = Counter()
starts: Counter[Any] = Counter()
trouble: set[str] = set()


class Beating(Actor):
    """Beats in a task, which alone does not bring it back after a move."""

    async def on_start(self) -> None:
        starts[self.context.key] += 1
        if "start" in trouble:
            raise ConnectionError("no start")
        self.task = self.context.create_task(self._beat())
        if self.context.key == "eager":
            await self.context.keep_running()

    async def _beat(self) -> None:
        while "task" not in trouble:
            beats[self.context.key] += 1
            await asyncio.sleep(0.25)
        raise ConnectionError("the broker is down")

    async def keep(self, is_wanted: bool = True, *, then_fail: bool = False) -> None:
        await self.context.keep_running(is_wanted)
        if then_fail:
            raise ValueError("undone")
        if not is_wanted:
            self.task.cancel()

    async def end(self) -> None:
        await self.context.stop(self.context.me)

    async def start_and_fail(self) -> None:
        self.context.create_task(self._spoil())
        raise ValueError("undone")

    async def _spoil(self) -> None:
        await asyncio.sleep(0.1)
        beats["spoiled"] += 1

    async def wait_for_task(self) -> None:
        trouble.add("task")
        await asyncio.Event().wait()

    @handler(read_only=True, timeout=math.inf)
    async def feed(self, items: int) -> AsyncIterator[int]:
        for item in range(items):
            await asyncio.sleep(0.5)
            yield item
        if not items:
            await asyncio.Event().wait()


class Plain(Beating, name="keep.Plain", idle_after=2):
    pass


class Durable(Beating, DurableActor[int], name="keep.Durable", idle_after=2):
    pass


class Labelled(Beating, name="keep.Labelled", idle_after=2, placement=Labels(role="beating")):
    """Runs on few nodes, so that its former and its next node have the same backups."""


both = pytest.mark.parametrize("cls", [Plain, Durable])
HOSTS = [__name__]


def slow(value: object) -> object:
    return pytest.param(value, marks=pytest.mark.slow)


@pytest.fixture(autouse=True)
def fresh() -> None:
    beats.clear()
    starts.clear()
    trouble.clear()


async def is_beating(key: object = "a") -> bool:
    """Return whether the actor runs, and fail if it does so twice."""
    beats.clear()
    await asyncio.sleep(1)
    assert beats[key] <= 5
    return beats[key] > 0


async def leave(c: Cluster, owner: ClusterNode) -> None:
    await c.leave(owner)


async def kill_twice(c: Cluster, owner: ClusterNode) -> None:
    await c.kill(owner)
    await c.add()
    await c.settled()
    await asyncio.sleep(1)
    await c.kill(next(node for node in c.running if any(cell.key == "a" for cell in node.node._host.cells())))


async def partition(c: Cluster, owner: ClusterNode) -> None:
    await c.partition([owner], [])
    await asyncio.sleep(15)
    assert starts["a"] == 2  # the first task goes on until its node learns that it was removed
    await c.heal()


async def roll(c: Cluster, owner: ClusterNode) -> None:
    for node in c.nodes:
        await c.leave(node)
        await c.start(node)


@both
@pytest.mark.parametrize("fault", [leave, *(slow(one) for one in (kill_twice, partition, roll))])
@simulated
async def test_it_runs_again_without_a_message(
    cls: type[Beating], fault: Callable[[Cluster, ClusterNode], Awaitable[None]]
) -> None:
    async with cluster(3, hosts=HOSTS) as c:
        await c.ref(cls, "a").keep()
        await c.ref(cls, "b").keep(False)
        await fault(c, c.owner(c.ref(cls, "a")))
        await c.settled()
        await asyncio.sleep(3)
        assert await is_beating()
        assert not beats["b"]


@simulated
async def test_it_runs_again_if_its_next_node_is_lost_while_a_backup_still_hands_it_over() -> None:
    keys = range(100)
    async with cluster(5, hosts=HOSTS) as c:
        for key in keys:
            await c.ref(Plain, key).keep()
        await c.cut(1, 2)  # so that some actors of node 1 have only the backup that is busy with their former record
        await c.kill(0)
        await c.until(lambda: starts.total() > len(keys), 5, "the first restart")
        await asyncio.sleep(0.05)
        await c.kill(1)
        await c.heal()
        await c.settled()
        await asyncio.sleep(3)
        beats.clear()
        await asyncio.sleep(1)
        assert sorted(beats) == list(keys)


@pytest.mark.slow
@simulated
async def test_it_survives_two_lost_nodes_after_a_move_from_a_node_whose_packets_come_late() -> None:
    keys = range(100)
    async with cluster(4, hosts=HOSTS) as c:
        for key in keys:
            await c.ref(Plain, key).keep()
        for backup in range(3):
            await c.degrade(3, backup, Quality(delay=0.2))  # so that its records arrive after those of the new node
        joined = await c.add()
        await asyncio.sleep(3)
        await c.heal()
        await asyncio.gather(c.kill(joined), c.kill(0))
        await c.settled()
        await asyncio.sleep(3)
        beats.clear()
        await asyncio.sleep(1)
        assert sorted(beats) == list(keys)


@pytest.mark.slow
@simulated
async def test_it_survives_the_loss_of_its_new_node_between_a_late_record_and_its_withdrawal() -> None:
    labels = {"role": "beating"}
    keys = range(100)
    async with cluster(5, hosts=HOSTS) as c:
        first_host = await c.add(labels=labels)
        next_host = await c.add(labels=labels)
        await c.leave(next_host)
        await c.settled()
        for key in keys:
            await c.ref(Labelled, key).keep()
        for backup in range(5):
            await c.degrade(first_host, backup, Quality(delay=0.6))
        await c.degrade(next_host, first_host, Quality(delay=0.2))
        starting = asyncio.create_task(c.start(next_host))
        await c.until(lambda: len(c.node(0).members) == 7, 10, "the join")
        await asyncio.sleep(0.85)  # the backups have both records, and the first host's withdrawal is on its way
        starting.cancel()
        await asyncio.gather(c.kill(next_host), c.kill(4))
        await asyncio.sleep(3)
        await c.heal()
        await c.settled()
        await asyncio.sleep(3)
        beats.clear()
        await asyncio.sleep(1)
        assert sorted(beats) == list(keys)


@both
@pytest.mark.parametrize("how", ["keep(False)", "stop", slow("stop itself"), slow("stop in backoff")])
@simulated
async def test_it_ends_for_good(cls: type[Beating], how: str) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        ref = c.ref(cls, "eager")
        await ref.keep()
        if how == "stop in backoff":
            trouble.add("task")
            await asyncio.sleep(2)
        if how in ("stop", "stop in backoff"):
            await c.node(0).run(lambda node: node.stop(node.ref(cls, "eager")))
        else:
            await (ref.end() if how == "stop itself" else ref.keep(False))
        trouble.clear()
        starts.clear()
        await asyncio.sleep(3)
        assert not await is_beating("eager")
        await c.kill(c.owner(ref))
        await asyncio.sleep(6)
        assert not starts


@simulated
async def test_a_stop_that_cannot_be_saved_is_saved_later() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Durable, "eager").keep()
        await c.degrade_store(refuses=1)
        await c.node(0).run(lambda node: node.stop(node.ref(Durable, "eager")))
        await c.heal_store()
        await asyncio.sleep(6)
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(6)
        assert starts["eager"] == 1


@simulated
async def test_a_durable_one_outlives_all_nodes_rolls_back_and_writes_nothing_meanwhile() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Durable, "a").keep()
        for key, is_wanted in (("a", False), ("b", True)):
            with pytest.raises(ValueError, match="undone"):
                await c.ref(Durable, key).keep(is_wanted, then_fail=True)
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(1)
        before = c.sim.store.rows.writes, c.sim.store.rows.claims
        await asyncio.sleep(20)
        assert await is_beating()
        assert (starts["a"], starts["b"]) == (2, 1)
        assert (c.sim.store.rows.writes, c.sim.store.rows.claims) == before


@pytest.mark.parametrize("cls", [Plain, Durable, None])
@pytest.mark.parametrize("outage", [4, slow(10)])
@simulated
async def test_a_loop_is_back_within_about_the_length_of_the_outage(cls: type[Beating] | None, outage: float) -> None:
    async with cluster(1, hosts=HOSTS) as c:
        if cls is None:
            await c.node(0).spawn(props(Plain), name="a")
        else:
            await c.ref(cls, "a").keep()
        trouble.update(("task", "start"))
        await asyncio.sleep(outage)
        trouble.clear()
        beats.clear()
        await c.until(lambda: bool(beats), 1.5 * outage, "the loop is back")
        assert starts["a"] < 10
        failure = next(entry.values for entry in c.sim.log if entry.event == "actor failed")
        assert failure["task"] == "Beating._beat"
        assert "the broker is down" in failure["exc_info"]


@pytest.mark.parametrize("cls", [Plain, slow(Durable)])
@simulated
async def test_one_that_fails_while_no_node_has_a_lease_starts_when_they_have(cls: type[Beating]) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        await c.ref(cls, "a").keep()
        await c.partition([0], [1])
        await asyncio.sleep(12)
        trouble.add("task")
        await asyncio.sleep(1)
        trouble.clear()
        await c.heal()
        await c.settled()
        await asyncio.sleep(1)
        assert await is_beating()


@simulated
async def test_the_listing_shows_it() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Plain, "a").keep()
        await c.ref(Plain, "b").keep(False)
        node = c.node(0).node

        async def describe(_: object) -> dict[str, bool]:
            cells = node._host.cells()
            return {cell.key: "keeps_running" in describe_cell(cell, node._parts.supervision) for cell in cells}

        assert await c.node(0).run(describe) == {"a": True, "b": False}


@simulated
async def test_a_turn_that_waits_for_a_failed_task_is_cancelled() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        await c.ref(Plain, "a").keep()
        with pytest.raises(CallError):
            await c.ref(Plain, "a").wait_for_task()
        trouble.clear()
        await asyncio.sleep(3)
        assert await is_beating()


@simulated
async def test_a_rollback_cancels_the_task() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        with pytest.raises(ValueError, match="undone"):
            await c.ref(Durable, "a").start_and_fail()
        assert await is_beating()
        assert not beats["spoiled"]


@simulated
async def test_wrong_use_is_refused() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        spawned = await c.node(0).spawn(props(Plain))
        with pytest.raises(TypeError, match="was spawned"):
            await spawned.keep()
        with pytest.raises(TypeError, match="True or False"):
            await c.ref(Plain, "a").keep(30)  # type: ignore[arg-type]


@pytest.mark.parametrize(("items", "is_kept", "gets"), [(12, False, 12), (1000, True, 2)])
@simulated
async def test_a_feed_holds_a_leaving_actor_until_it_ends_unless_the_actor_keeps_running(
    items: int, is_kept: bool, gets: int
) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        owner, got = c.owner(c.ref(Plain, "a")), list[int]()
        ref = next(node for node in c.nodes if node is not owner).ref(Plain, "a")
        await ref.keep(is_kept)

        async def read() -> None:
            with suppress(CallError):
                async for item in ref.feed(items):
                    got.append(item)

        reading = asyncio.create_task(read())
        await asyncio.sleep(1.2)
        begun = c.now
        await c.leave(owner)
        await reading
        assert len(got) == gets
        assert c.now - begun < 10


class Thinker(Actor, name="keep.Thinker"):
    @handler(read_only=True, timeout=math.inf)
    async def answer(self, seconds: float) -> AsyncIterator[str]:
        yield "forty"
        await asyncio.sleep(seconds)
        yield "two"

    async def post(self) -> None:
        await asyncio.sleep(0.3)


@pytest.mark.parametrize("is_called", [False, True])
@pytest.mark.parametrize(("thinks", "words"), [(25, ["forty", "two"]), (1000, ["forty"])])
@simulated
async def test_a_quiet_feed_has_the_time_of_the_drain_and_keeps_no_caller_waiting(
    thinks: float, words: list[str], is_called: bool
) -> None:
    async with cluster(2, hosts=HOSTS) as c:
        owner, got = c.owner(c.ref(Thinker, "a")), list[str]()
        ref = next(node for node in c.nodes if node is not owner).ref(Thinker, "a")

        async def read() -> None:
            with suppress(CallError):
                async for word in ref.answer(thinks):
                    got.append(word)

        reading = asyncio.create_task(read())
        await asyncio.sleep(1)
        begun, leaving = c.now, asyncio.ensure_future(c.leave(owner))
        while is_called and not leaving.done():
            await asyncio.wait_for(ref.post(), 3)
        await asyncio.gather(leaving, reading)
        assert (got, c.now - begun < 35) == (words, True)
        assert sum("hold the leaving node" in str(line) for line in c.sim.log) == 1


@simulated
async def test_a_quiet_feed_does_not_hold_its_actor_when_a_node_joins() -> None:
    async with cluster(1, hosts=HOSTS) as c:

        async def read(key: int) -> None:
            with suppress(CallError):
                async for _ in c.ref(Thinker, key).answer(1000):
                    pass

        readers = [asyncio.create_task(read(key)) for key in range(8)]
        await asyncio.sleep(1)
        await c.add()
        await asyncio.sleep(6)
        assert any(reader.done() for reader in readers)
        for reader in readers:
            reader.cancel()

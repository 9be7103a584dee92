"""A stop always ends, a supervisor that waits still finds its children, and a first start can be awaited."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from ringcast import (
    TEMPORARY,
    Actor,
    ActorStopped,
    ChildSpec,
    Fatal,
    Labels,
    NodeConfig,
    OneForAll,
    OneForOne,
    Supervisor,
    Unreachable,
    props,
    tell,
    using,
)
from ringcast.testing import Cluster, cluster, simulated

events: list[str] = []
plan: list[Any] = []
NEAR, FAR = Labels(at="near"), Labels(at="far")
both_places = pytest.mark.parametrize("on", [NEAR, FAR], ids=["near", "far"])


@pytest.fixture(autouse=True)
def _begin() -> None:  # pyright: ignore[reportUnusedFunction]
    events.clear()
    plan.clear()


class Part(Actor):
    def __init__(self, how: str = "") -> None:
        self._how = how

    async def on_start(self) -> None:
        if self._how == "looks":
            await self.context.parent.child("first")
        if self._how == "broken":
            raise ConnectionError("the database is away")
        if self._how == "fatal":
            raise Fatal("over")
        if self._how == "unsendable":
            raise ConnectionError(threading.Lock())
        events.append(f"start {self.context.key}")

    async def on_stop(self, reason: str) -> None:
        if self._how == "looks":
            await (await self.context.parent.child("first")).ping()
        await asyncio.sleep(20 if self._how == "slow" else 0)
        events.append(f"stop {self.context.key}")

    async def ping(self) -> None: ...

    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        events.append("done")

    async def hang(self, deaf_for: int = 0) -> None:
        for _ in range(deaf_for):
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        await asyncio.Event().wait()


class Top(Supervisor, placement=NEAR, supervision=OneForOne(max_restarts=0)):
    def children(self) -> list[ChildSpec]:
        return plan

    async def on_stop(self, reason: str) -> None:
        events.append(f"stop top: {reason}")

    async def names(self) -> list[str]:
        return list(self.context.children)


class Watcher(Actor):
    async def replace(self, on: Any) -> None:
        if (old := self.context.child("job")) is not None:
            await self.context.stop(old)
            await self.context.watch(old)  # still the first watch
        await self.context.watch(await self.context.spawn(props(Part), "job", TEMPORARY, on))

    async def cancel(self) -> None:
        await self.context.stop(self.context.child("job"))

    async def on_terminated(self, ref: Any, reason: str) -> None:
        events.append("notice")


@contextlib.asynccontextmanager
async def two_nodes(**options: Any) -> AsyncGenerator[Cluster]:
    async with cluster(1, labels={"at": "near"}, **options) as c:
        await c.add(labels={"at": "far"})
        await c.settled()
        yield c


@both_places
@pytest.mark.parametrize(("shutdown", "deaf_for", "seconds"), [(None, 0, 4), (2, 0, 2), (2, 1, 4)])
@simulated
async def test_a_stuck_turn_is_cancelled(on: Labels, shutdown: float | None, deaf_for: int, seconds: float) -> None:
    async with two_nodes(config=NodeConfig(drain_timeout=4)) as c:
        plan.append(ChildSpec(props(Part), "first", on=on))
        top = await c.node(0).supervise(Top)
        stuck = await top.add_child(ChildSpec(props(Part), "stuck", on=on, shutdown=shutdown), wait=True)
        await tell(stuck.hang, deaf_for)
        await asyncio.sleep(0.1)
        began, removal = c.now, asyncio.ensure_future(top.remove_child("stuck"))
        await asyncio.sleep(0.01)
        await using(top, timeout=0.5).child("first")
        assert await removal
        assert c.now - began == pytest.approx(seconds, abs=0.2)
        assert events[-1] == "stop stuck"


@pytest.mark.parametrize(("seconds", "warnings"), [(3, 0), (9, 1)])
@simulated
async def test_the_stop_of_a_keyed_actor_lets_a_long_turn_finish_and_names_it(seconds: float, warnings: int) -> None:
    async with cluster(1, config=NodeConfig(drain_timeout=4)) as c:
        part = c.ref(Part, "a")
        await tell(part.work, seconds)
        await asyncio.sleep(0.1)
        await asyncio.gather(c.node(0).stop(part), c.node(0).stop(part))
        await asyncio.sleep(5)
        assert events == ["start a", "done", "stop a"]
        assert sum("still waits for its turn" in str(line) for line in c.sim.log) == warnings


@simulated
async def test_a_stop_from_another_node_waits_for_a_slow_tree_whose_supervisor_goes_on_answering() -> None:
    async with two_nodes() as c:
        plan.extend(ChildSpec(props(Part, "slow"), name) for name in "ab")
        plan.append(ChildSpec(props(Part, "slow"), "c", shutdown=1))
        top = await c.node(1).supervise(Top)
        last = await top.child("c")
        await last.ping()
        stop = asyncio.ensure_future(c.node(1).stop(top))
        await asyncio.sleep(5)
        assert await using(top, timeout=1).child("c") == last
        await stop
        assert events[3:] == ["stop b", "stop a", "stop top: stopped"]


@both_places
@simulated
async def test_a_child_finds_its_sibling_while_it_is_awaited_removed_or_stopped(on: Labels) -> None:
    async with two_nodes() as c:
        plan.extend([ChildSpec(props(Part), "first"), ChildSpec(props(Part, "looks"), "second", on=on)])
        top, began = await c.node(0).supervise(Top), c.now
        await (await top.child("second")).ping()
        await top.add_child(ChildSpec(props(Part, "looks"), "third", on=on), wait=True)
        await top.remove_child("third")
        await c.node(0).stop(top)
        assert events[3:] == ["stop third", "stop second", "stop first", "stop top: stopped"]
        assert c.now - began < 1


@both_places
@simulated
async def test_an_awaited_first_start_raises_and_leaves_no_trace(on: Labels) -> None:
    async with two_nodes() as c:
        top = await c.node(0).supervise(Top)
        with pytest.raises(ConnectionError, match="the database is away"):
            await top.add_child(ChildSpec(props(Part, "broken"), "a", on=on), wait=True)
        with pytest.raises(ActorStopped, match="could not be started: ConnectionError"):
            await top.add_child(ChildSpec(props(Part, "unsendable"), "a", on=on), wait=True)
        with pytest.raises(ActorStopped, match="could not be started: Fatal"):
            await top.add_child(ChildSpec(props(Part, "fatal"), "a", on=on), wait=True)
        with pytest.raises(Unreachable, match="no node fits"):
            await top.add_child(ChildSpec(props(Part), "a", on=Labels(at="nowhere")), wait=True)
        assert await top.names() == []
        first = await top.add_child(ChildSpec(props(Part), "a", on=on), wait=True)
        assert events == ["start a"]
        assert await top.add_child(ChildSpec(props(Part), "a", on=on), wait=True) == first
        await asyncio.sleep(2)
        assert (events, await top.names()) == (["start a"], ["a"])


@simulated
async def test_on_stop_runs_if_children_raises_after_on_start() -> None:
    async with two_nodes() as c:
        plan.append("no spec")
        await c.node(0).supervise(Top)
        await c.until(lambda: bool(events), 1, "a stop")
        assert events[0] == "stop top: failed"


@both_places
@pytest.mark.parametrize("is_keyed", [False, True])
@simulated
async def test_each_actor_of_one_name_gets_one_notice(on: Labels, is_keyed: bool) -> None:
    async with two_nodes() as c:
        watcher = c.ref(Watcher, 1) if is_keyed else await c.node(0).spawn(props(Watcher), on=NEAR)
        await asyncio.gather(*(watcher.replace(on) for _ in range(3)))
        await asyncio.sleep(1)
        assert events.count("notice") == 2
        await watcher.cancel()
        await asyncio.sleep(1)
        assert events.count("notice") == 3


def test_the_options_are_checked_where_they_are_written() -> None:
    wrong: Any = "yes"
    with pytest.raises(TypeError, match="shutdown=-1"):
        ChildSpec(props(Part), shutdown=-1)
    with pytest.raises(TypeError, match="restart_on_loss takes True or False"):
        OneForAll(restart_on_loss=wrong)

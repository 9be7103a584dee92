"""A tree follows its code, and a move changes nothing else. These are edge cases of `tests.simulation.trees`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import (
    TEMPORARY,
    TRANSIENT,
    Actor,
    ActorStopped,
    ChildSpec,
    Fatal,
    Labels,
    Local,
    OneForAll,
    RestForOne,
    Supervisor,
    props,
    tell,
)
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

events: list[str] = []
plans: list[Callable[[], list[ChildSpec]]] = []
"""The last one is what `Top` declares."""
HOME, AWAY = Labels(at="home"), Labels(at="away")


@pytest.fixture(autouse=True)
def _begin() -> None:  # pyright: ignore[reportUnusedFunction]
    events.clear()
    plans.clear()


@dataclass(frozen=True)
class Settings:
    password: str
    since: float
    tags: frozenset[str] = frozenset()


class Part(Actor):
    def __init__(self, value: object = None, start: float = 0.0) -> None:
        self._value, self._start = value, start

    async def on_start(self) -> None:
        events.append(f"start {self.context.key}")
        await asyncio.sleep(self._start)

    async def value(self) -> object:
        return self._value

    async def fail(self) -> None:
        raise Fatal("told to")

    async def finish(self) -> None:
        await self.context.stop(self.context.me)


class Caller(Actor):
    """Calls a later sibling while it stops."""

    async def on_stop(self, reason: str) -> None:
        events.append(f"got {await (await self.context.parent.child('later')).value()}")


class Top(Supervisor, placement=HOME):
    def children(self) -> list[ChildSpec]:
        return plans[-1]()

    async def names(self) -> list[str]:
        return list(self.context.children)

    async def fail(self) -> None:
        raise LookupError("told to")


class Chain(Top, placement=HOME, supervision=RestForOne()): ...


class Early(Top, placement=HOME):
    async def on_start(self) -> None:
        await (await self.add_child(ChildSpec(props(Part), "early"))).value()


class Inner(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Part), "below", on=HOME)]


class Boss(Actor, placement=HOME, supervision=OneForAll(restart_on_loss=True)):
    async def on_start(self) -> None:
        for name, on in (("a", HOME), ("b", AWAY)):
            await self.context.spawn(props(Part), name, on=on)


async def homes(c: Cluster) -> tuple[ClusterNode, ClusterNode]:
    """Return the node of the supervisor, and add one for children that stay when it moves."""
    return c.node(0), await c.add(labels={"at": "away"})


async def replaced(c: Cluster, node: ClusterNode) -> ClusterNode:
    new = await c.add(labels=dict(next(one for one in node.members if one.id == node.id).labels))
    await c.settled()
    await c.leave(node)
    await asyncio.sleep(3)
    return new


def logged(c: Cluster, text: str) -> list[str]:
    return [line for line in map(str, c.sim.log) if text in line]


@simulated
async def test_only_a_changed_argument_restarts_a_running_child() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home, away = await homes(c)

        def release(password: str) -> None:
            def plan() -> list[ChildSpec]:
                values = {
                    "time": time.strftime("%H:%M:%S", time.gmtime(time.time())),
                    "settings": Settings(password, time.time(), frozenset("abc")),
                    "ref": away.node.ref(Part, 1),
                }
                return [ChildSpec(props(Part, value), name, on=AWAY) for name, value in values.items()]

            plans.append(plan)

        release("old")
        top = await away.supervise(Top)
        home = await replaced(c, home)
        assert events == ["start time", "start settings", "start ref"]
        release("s3cret")
        await replaced(c, home)
        assert events[3:] == ["start settings"]
        assert (await (await top.child("settings")).value()).password == "s3cret"
        assert len(logged(c, "its declaration has changed")) == 1
        assert logged(c, "make that value in the child's constructor")
        assert not logged(c, "s3cret")


@simulated
async def test_an_argument_that_differs_by_the_node_restarts_a_child_only_once() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home, away = await homes(c)
        plans.append(lambda: [ChildSpec(props(Part, c.here().name), "a", on=AWAY)])
        await away.supervise(Top)
        for _ in range(3):
            home = await replaced(c, home)
        assert events == ["start a", "start a"]
        assert len(logged(c, "has changed once more")) == 2


@simulated
async def test_a_child_that_waits_for_a_node_follows_a_new_placement_or_is_dropped_with_its_own_children() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home, away = await homes(c)
        plans.append(lambda: [ChildSpec(props(Part), "a", on=AWAY), ChildSpec(props(Inner), "inner", on=AWAY)])
        top = await home.supervise(Top)
        below = await (await top.child("inner")).child("below")
        await below.value()
        await c.leave(away)
        plans.append(lambda: [ChildSpec(props(Part, "new"), "a", on=HOME)])
        await tell(top.fail)
        await asyncio.sleep(5)
        assert await top.names() == ["a"]
        assert await (await top.child("a")).value() == "new"
        with pytest.raises(ActorStopped):
            await below.value()


@simulated
async def test_a_restart_runs_finished_children_again_and_a_move_only_local_ones_that_were_running() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home, away = await homes(c)
        policies = {"once": TEMPORARY, "done": TRANSIENT}
        local = ChildSpec(props(Part), "local", on=Local())
        plans.append(lambda: [*(ChildSpec(props(Part), *one, on=AWAY) for one in policies.items()), local])
        top = await away.supervise(Top)
        for name in policies:
            await (await top.child(name)).finish()
        await replaced(c, home)
        assert events[3:] == ["start local"]
        await tell(top.fail)
        await asyncio.sleep(1)
        assert events[4:] == ["start once", "start done", "start local"]


@simulated
async def test_what_on_start_adds_and_calls_keeps_its_place_after_a_move() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home = c.node(0)
        plans.append(lambda: [ChildSpec(props(Part), "declared")])
        top = await home.supervise(Early)
        await top.add_child(ChildSpec(props(Part), "added"))
        top = await (await replaced(c, home)).supervise(Early)
        assert await top.names() == ["early", "declared", "added"]
        assert events[3:] == ["start early", "start declared", "start added"]


@simulated
async def test_a_moved_child_starts_before_its_turn_rather_than_keep_callers_waiting() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home = c.node(0)
        slow = ChildSpec(props(Part, None, 25), "slow")
        plans.append(lambda: [slow, ChildSpec(props(Caller), "caller"), ChildSpec(props(Part, 7), "later")])
        await (await (await home.supervise(Top)).child("later")).value()
        began = c.now
        home = await replaced(c, home)
        assert "got 7" in events
        assert c.now - began < 10
        await asyncio.sleep(25)
        plans.append(lambda: [slow, ChildSpec(props(Part, 8), "later")])
        top = await (await replaced(c, home)).supervise(Top)
        await asyncio.sleep(1)
        assert await (await top.child("later")).value() == 8


@pytest.mark.parametrize(("cls", "seconds"), [(Top, 5), (Chain, 12)])
@pytest.mark.parametrize("at", ["home", "away"])
@simulated
async def test_the_slow_starts_of_moved_children_do_not_add_up(cls: type[Top], seconds: float, at: str) -> None:
    async with cluster(2) as c:
        nodes = {place: await c.add(labels={"at": place}) for place in ("home", "away")}
        plans.append(lambda: [ChildSpec(props(Part, None, 1), str(n), on=Labels(at=at)) for n in range(20)])
        await c.node(0).supervise(cls)
        await c.until(lambda: len(events) == 20, 30, "the first starts")
        await c.add(labels={"at": at})
        await c.settled()
        await c.kill(nodes[at])
        await c.until(lambda: len(events) == 40, seconds, "the starts after the move")
        await asyncio.sleep(5)
        assert events[20:22] == ["start 0", "start 1"]
        assert sorted(events[20:]) == sorted(events[:20])


@simulated
async def test_a_start_that_never_ends_keeps_no_moved_sibling_down_or_unsupervised() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home, away = await homes(c)
        plans.append(list)
        top = await home.supervise(Top)
        await top.add_child(ChildSpec(props(Part, None, 1e6), "standby", on=AWAY, shutdown=0))
        worker = await top.add_child(ChildSpec(props(Part), "worker", on=AWAY))
        await c.add(labels={"at": "away"})
        await c.settled()
        await c.kill(away)
        await c.until(lambda: events.count("start worker") == 2, 5, "a start that nobody has called for")
        await tell(worker.fail)
        await c.until(lambda: events.count("start worker") == 3, 2, "a restart")


@simulated
async def test_any_actor_can_restart_its_children_when_one_is_lost() -> None:
    async with cluster(1, labels={"at": "home"}) as c:
        home, away = await homes(c)
        await home.spawn(props(Boss), "boss")
        await c.add(labels={"at": "away"})
        await c.settled()
        events.clear()
        await c.kill(away)
        await asyncio.sleep(2)
        assert events == ["start a", "start b"]


@simulated
async def test_a_named_spawn_revives_an_actor_whose_constructor_needs_more(monkeypatch: pytest.MonkeyPatch) -> None:
    def needs_two(self: Any, value: object, start: float) -> None:
        self._value, self._start = value, start

    async with cluster(1) as c:
        await (await c.node(0).spawn(props(Part, "old"), "part")).value()
        monkeypatch.setattr(Part, "__init__", needs_two)
        node = await replaced(c, c.node(0))
        part = await node.spawn(props(Part, "new", 0.0), "part")
        await asyncio.sleep(5)
        assert await part.value() == "new"

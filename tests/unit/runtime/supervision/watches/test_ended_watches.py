"""A keyed actor's watch that has ended stays ended, and one that has not goes on, however it moves. In virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Actor, Node, tell
from ringcast.actors.placement import Labels
from ringcast.testing import Cluster, ClusterNode, Quality, cluster, simulated

DOOR_HOST = {"role": "door"}
GUARD_HOST = {"role": "watcher"}

NOTICES: list[Any] = []
"""The key of each watcher that has got a notice."""

STOPS: list[tuple[Any, str]] = []
"""The key and the reason of each watcher's `on_stop`."""

RELEASED: list[bool] = []
"""Lets the held turns go on once it is not empty."""


@pytest.fixture(autouse=True)
def _records() -> None:
    NOTICES.clear()
    STOPS.clear()
    RELEASED.clear()


class Door(Actor, idle_after=None, placement=Labels(role="door")):
    async def ping(self) -> None:
        pass


class Guard(Actor, idle_after=None, placement=Labels(role="watcher")):
    """Runs only on the nodes that a test adds for it, so that its door and its backups stay where they are."""

    async def do(self, action: str, door: Any = None, is_held: bool = False) -> None:
        while is_held and not RELEASED:  # noqa: ASYNC110  the nodes have different loops
            await asyncio.sleep(0.01)
        if action == "watch":
            await self.context.watch(door)
        elif action == "unwatch":
            await self.context.unwatch(door)
        elif action == "end":
            await self.context.stop(self.context.me)

    async def work(self) -> None:
        await asyncio.Event().wait()

    async def on_terminated(self, ref: Any, reason: str) -> None:
        NOTICES.append(self.context.key)

    async def on_stop(self, reason: str) -> None:
        STOPS.append((self.context.key, reason))


class SleepyGuard(Guard, idle_after=0.2):
    pass


async def add_host(c: Cluster) -> ClusterNode:
    node = await c.add(labels=GUARD_HOST)
    await c.settled()
    return node


def guards_of(c: Cluster, node: ClusterNode, count: int = 6) -> list[Any]:
    return [ref for ref in (c.ref(Guard, key) for key in range(200)) if c.owner(ref) is node][:count]


async def all_do(guards: list[Any], action: str, door: Any = None) -> None:
    await asyncio.gather(*(guard.do(action, door) for guard in guards))


async def notices_after_stop(c: Cluster, door: Any) -> list[Any]:
    """Let all handovers end, stop a door, and return the keys of all guards that have ever been notified."""
    await c.settled()
    await asyncio.sleep(3)
    await c.node(0).stop(door)
    await asyncio.sleep(3)
    for node in c.running:
        supervision = node.node._parts.supervision
        assert not supervision.watchers.table.by_number
        assert not supervision.watch_backups._stored
    return sorted(NOTICES)


def keys(guards: list[Any]) -> list[Any]:
    return sorted(guard._key for guard in guards)


@simulated
async def test_a_stop_ends_the_watches_of_an_idle_watcher() -> None:
    async with cluster(1, labels=DOOR_HOST) as c:
        await add_host(c)
        door = c.ref(Door, 0)
        stopped, other = c.ref(SleepyGuard, 0), c.ref(SleepyGuard, 1)
        await all_do([stopped, other], "watch", door)
        await c.until(lambda: len(STOPS) == 2, 10, "both are idle")
        await c.node(0).stop(stopped)
        assert await notices_after_stop(c, door) == [1]


@pytest.mark.parametrize("watches_again", [False, True])
@pytest.mark.parametrize("has_arrived", [False, True])
@simulated
async def test_a_stop_on_the_new_node_ends_the_watches(has_arrived: bool, watches_again: bool) -> None:
    async with cluster(1, labels=DOOR_HOST) as c:
        door = c.ref(Door, 0)
        former, new = await add_host(c), await add_host(c)
        guards = guards_of(c, former)
        await all_do(guards, "watch", door)
        if not has_arrived:
            await c.degrade(former, new, Quality(delay=0.5))
        leaving = asyncio.create_task(c.leave(former))
        await c.until(lambda: len(STOPS) == len(guards), 10, "the move")
        await asyncio.sleep(0.1)
        for guard in guards:
            await c.node(0).stop(guard)
        if watches_again:
            await all_do(guards, "watch", door)
        await leaving
        assert await notices_after_stop(c, door) == (keys(guards) if watches_again else [])


@pytest.mark.parametrize("action", ["end", "unwatch", "watch", "nothing"])
@pytest.mark.parametrize("seconds", [0.05, pytest.param(3.0, marks=pytest.mark.slow)], ids=["short", "pinned"])
@simulated
async def test_the_last_turn_on_the_former_node_counts(action: str, seconds: float) -> None:
    async with cluster(1, labels=DOOR_HOST) as c:
        door = c.ref(Door, 0)
        former = await add_host(c)
        guards = [c.ref(Guard, key) for key in range(12)]
        if action != "watch":
            await all_do(guards, "watch", door)
        turns = asyncio.gather(*(guard.do(action, door, is_held=True) for guard in guards))
        joining = asyncio.create_task(add_host(c))
        await c.until(lambda: len(former.members) == 3, 10, "the view")
        await asyncio.sleep(seconds)
        RELEASED.append(True)
        await turns
        new = await joining
        await asyncio.sleep(1)
        assert any(c.owner(guard) is new for guard in guards)
        assert await notices_after_stop(c, door) == ([] if action in ("end", "unwatch") else keys(guards))


@simulated
async def test_a_stop_that_reaches_the_former_node_follows_the_actor() -> None:
    async with cluster(2, labels=DOOR_HOST) as c:
        door = c.ref(Door, 0)
        former = await add_host(c)
        guards = [c.ref(Guard, key) for key in range(12)]
        await all_do(guards, "watch", door)
        joining = asyncio.create_task(add_host(c))
        await c.degrade(1, former, Quality(delay=0.9))

        async def stop_all(node: Node) -> None:
            await asyncio.gather(*map(node.stop, [node.ref(Guard, guard._key) for guard in guards]))

        await c.node(1).run(stop_all)
        assert any(reason == "moved" for _, reason in STOPS)
        await joining
        await c.heal()
        assert await notices_after_stop(c, door) == []


async def fail_after_handovers(c: Cluster, node: ClusterNode, next_host: ClusterNode) -> None:
    """Let a node leave, and cut its power once it has handed its watches over, but not yet withdrawn their records."""
    await c.degrade(next_host, node, Quality(delay=0.5))
    leaving = asyncio.create_task(c.leave(node))
    await asyncio.sleep(0.2)
    await c.power_off(node)
    leaving.cancel()


@pytest.mark.parametrize(
    ("ending", "how"),
    [
        ("notice", "kill"),
        pytest.param("notice", "leave", marks=pytest.mark.slow),
        *(
            pytest.param(ending, how, marks=pytest.mark.slow)
            for ending in ("unwatch", "end", "stop", "unwatch and watch", "nothing")
            for how in ("kill", "leave")
        ),
    ],
)
@simulated
async def test_a_lost_nodes_record_revives_no_watch_when_the_next_node_goes_too(ending: str, how: str) -> None:
    async with cluster(3, labels=DOOR_HOST) as c:
        door = c.ref(Door, 0)
        first, second = await add_host(c), await add_host(c)
        guards = guards_of(c, first)
        await all_do(guards, "watch", door)
        first_id = first.id
        await fail_after_handovers(c, first, second)
        if ending == "notice":
            await c.node(0).stop(door)
            await c.until(lambda: len(NOTICES) == len(guards), 5, "the notices")
        elif ending == "stop":
            await asyncio.gather(*map(c.node(0).stop, guards))
        else:
            for action in ending.split(" and "):
                await all_do(guards, action, door)
        await asyncio.sleep(0.05)
        assert first_id in [member.id for member in c.node(0).members]
        await (c.kill(second) if how == "kill" else c.leave(second))
        await c.settled()
        await add_host(c)  # it has heard of nothing
        is_notified = ending in ("notice", "unwatch and watch", "nothing")
        assert await notices_after_stop(c, door) == (keys(guards) if is_notified else [])


@pytest.mark.parametrize("ending", ["notice", "unwatch", "end"])
@simulated
async def test_a_watch_that_begins_in_the_view_of_an_end_survives_a_move_and_the_return(ending: str) -> None:
    async with cluster(1, labels=DOOR_HOST) as c:
        door = c.ref(Door, 0)
        await add_host(c)
        guards = [c.ref(Guard, key) for key in range(12)]
        await all_do(guards, "watch", door)
        if ending == "notice":
            await c.node(0).stop(door)
            await c.until(lambda: len(NOTICES) == len(guards), 5, "the notices")
            NOTICES.clear()
        else:
            await all_do(guards, ending, door)
        await all_do(guards, "watch", door)
        visitor = await add_host(c)
        await asyncio.sleep(1)
        assert any(c.owner(guard) is visitor for guard in guards)
        await c.leave(visitor)
        assert await notices_after_stop(c, door) == keys(guards)


@simulated
async def test_a_waiting_notice_of_a_watch_that_began_in_the_view_of_an_end_survives_its_node() -> None:
    async with cluster(3, labels=DOOR_HOST) as c:
        door = c.ref(Door, 0)
        first, _ = await add_host(c), await add_host(c)
        guards = guards_of(c, first)
        for action in ("watch", "unwatch", "watch"):
            await all_do(guards, action, door)
        for guard in guards:
            await tell(guard.work)
        await asyncio.sleep(0.1)
        await c.node(0).stop(door)
        await asyncio.sleep(0.1)
        await c.kill(first)
        await c.until(lambda: len(NOTICES) == len(guards), 20, "the notices")
        assert await notices_after_stop(c, door) == keys(guards)

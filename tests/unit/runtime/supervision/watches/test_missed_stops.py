"""A watch learns of a keyed actor's end that happened while the watch was not registered with it. In virtual time."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import Actor, DurableActor, Node, Unreachable, tell, watching
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

NOTICES: list[str] = []


@pytest.fixture(autouse=True)
def _notices() -> None:
    NOTICES.clear()


@dataclass
class Nothing:
    pass


class Saved(DurableActor[Nothing], name="Saved"):
    async def ping(self) -> None:
        pass


class Plain(Actor):
    async def ping(self) -> None:
        pass


class Watcher(Actor):
    async def watch(self, ref: Any) -> None:
        await self.context.watch(ref)

    async def on_terminated(self, ref: Any, reason: str) -> None:
        NOTICES.append(reason)


def key_on(c: Cluster, cls: type[Actor], node: ClusterNode, first: int = 0) -> int:
    return next(key for key in range(first, 1000) if c.owner(c.ref(cls, key)) is node)


async def watch_on(node: ClusterNode, cls: type[Actor], key: int) -> asyncio.Future[None]:
    async def watch(here: Node) -> None:
        async with watching(here.ref(cls, key)) as ended:
            NOTICES.append(await ended)

    task = asyncio.ensure_future(node.run(watch))
    await asyncio.sleep(1)
    return task


async def cut_off(c: Cluster) -> None:
    await c.partition([2], [0, 1, 3])


async def heal(c: Cluster) -> None:
    await c.heal()
    await c.settled()
    await asyncio.sleep(5)


@pytest.mark.slow
@pytest.mark.parametrize("stop_after", [0.1, 15], ids=["still a member", "removed"])
@pytest.mark.parametrize("cls", [Saved, Plain])
@simulated
async def test_application_code_hears_of_a_stop(cls: type[Actor], stop_after: float) -> None:
    async with cluster(4) as c:
        key = key_on(c, cls, c.node(1))
        await watch_on(c.node(2), cls, key)
        await cut_off(c)
        await asyncio.sleep(stop_after)
        await c.node(0).stop(c.node(0).ref(cls, key))
        await asyncio.sleep(15)
        await heal(c)
        assert NOTICES == ["stopped"]


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_application_code_hears_of_a_stop_on_a_node_that_owned_the_actor_only_meanwhile() -> None:
    async with cluster(4) as c:
        key = key_on(c, Saved, c.node(2))
        await watch_on(c.node(2), Saved, key)
        await cut_off(c)
        await asyncio.sleep(15)
        await c.node(0).stop(c.node(0).ref(Saved, key))
        await heal(c)
        assert NOTICES == ["stopped"]


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_application_code_hears_that_an_actor_was_lost_with_its_own_node() -> None:
    async with cluster(4) as c:
        key = key_on(c, Plain, c.node(2))
        await c.ref(Plain, key).ping()
        await watch_on(c.node(2), Plain, key)
        await cut_off(c)
        await asyncio.sleep(15)
        await heal(c)
        assert NOTICES == ["lost"]


@simulated
async def test_a_stop_before_the_watch_began_is_not_reported_but_a_later_one_is() -> None:
    async with cluster(4) as c:
        key = key_on(c, Saved, c.node(1))
        await watch_on(c.node(2), Saved, key)
        await c.node(0).stop(c.node(0).ref(Saved, key))
        await c.until(lambda: bool(NOTICES), 1, "the first notice")
        NOTICES.clear()
        await watch_on(c.node(2), Saved, key)
        await cut_off(c)
        await asyncio.sleep(15)
        await heal(c)
        assert not NOTICES
        await c.node(0).stop(c.node(0).ref(Saved, key))
        await asyncio.sleep(1)
        assert NOTICES == ["stopped"]


@pytest.mark.slow
@pytest.mark.parametrize("first_key", range(0, 120, 20))  # the key decides the backups, and the watcher's next node
@simulated
async def test_a_keyed_watcher_hears_of_a_stop_before_its_node_was_removed(first_key: int) -> None:
    async with cluster(4) as c:
        target = c.node(0).ref(Saved, key_on(c, Saved, c.node(1)))
        await c.ref(Watcher, key_on(c, Watcher, c.node(2), first_key)).watch(target)
        await cut_off(c)
        await c.node(0).stop(target)
        await asyncio.sleep(15)
        assert NOTICES == ["stopped"]
        await heal(c)
        assert NOTICES == ["stopped"]


@pytest.mark.parametrize("by", ["actor", "code"])
@simulated
async def test_a_watch_hears_of_a_stop_before_it_has_followed_a_move(by: str) -> None:
    async with cluster(4) as c:
        key, watcher = key_on(c, Saved, c.node(1)), c.ref(Watcher, key_on(c, Watcher, c.node(2)))
        await (watcher.watch(c.node(0).ref(Saved, key)) if by == "actor" else watch_on(c.node(2), Saved, key))
        await c.block(2, 1.5)
        leaving = asyncio.ensure_future(c.leave(1))
        await asyncio.sleep(0.5)
        await c.node(0).stop(c.node(0).ref(Saved, key))
        await leaving
        await asyncio.sleep(5)
        assert NOTICES == ["stopped"]


class SavedWatcher(DurableActor[Nothing], name="SavedWatcher", idle_after=1):
    async def watch(self, ref: Any) -> None:
        await self.context.watch(ref)

    async def on_terminated(self, ref: Any, reason: str) -> None:
        NOTICES.append(reason)


@simulated
async def test_a_notice_that_waits_for_the_store_survives_the_loss_of_the_watcher_s_node() -> None:
    async with cluster(3) as c:
        target = c.ref(Plain, key_on(c, Plain, c.node(0)))
        await target.ping()
        await c.ref(SavedWatcher, key_on(c, SavedWatcher, c.node(2))).watch(target)
        await asyncio.sleep(3)
        await c.cut_store(2)
        await c.node(0).stop(target)
        await asyncio.sleep(2)
        await c.kill(2)
        await c.until(lambda: NOTICES == ["stopped"], 10, "the notice")


class BusyWatcher(Watcher):
    async def work(self) -> None:
        await asyncio.sleep(60)


@pytest.mark.parametrize("seconds", [0.05, 2])
@simulated
async def test_a_notice_that_waits_behind_a_turn_survives_the_loss_of_the_watcher_s_node(seconds: float) -> None:
    async with cluster(3) as c:
        target = c.ref(Plain, key_on(c, Plain, c.node(0)))
        watcher = c.ref(BusyWatcher, key_on(c, BusyWatcher, c.node(2)))
        await target.ping()
        await watcher.watch(target)
        await tell(watcher.work)
        await asyncio.sleep(0.1)
        await c.node(0).stop(target)
        await asyncio.sleep(seconds)
        await c.kill(2)
        await c.until(lambda: NOTICES == ["stopped"], 10, "the notice")


class Lingerer(Saved, name="Lingerer"):
    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(1)


@simulated
async def test_a_stop_that_the_loss_of_its_node_cuts_short_fails_and_can_be_repeated() -> None:
    async with cluster(3) as c:
        key = key_on(c, Lingerer, c.node(2))
        await c.ref(Lingerer, key).ping()
        await watch_on(c.node(2), Lingerer, key)
        stopping = asyncio.ensure_future(c.node(2).run(lambda node: node.stop(node.ref(Lingerer, key))))
        await asyncio.sleep(0.1)
        await c.suspend(2)
        await asyncio.sleep(8)
        await c.resume(2)
        with pytest.raises(Unreachable, match="stop it again"):
            await stopping
        await c.settled()
        await c.node(2).stop(c.node(2).ref(Lingerer, key))
        await c.until(lambda: NOTICES == ["stopped"], 1, "the notice")


@pytest.mark.slow
@pytest.mark.parametrize("unreachable", [0, 3])  # One of them is the first backup of some of the watches.
@simulated
async def test_a_notice_in_a_lost_mailbox_is_repeated_although_one_backup_never_heard_of_it(unreachable: int) -> None:
    async with cluster(4) as c:
        target = c.ref(Saved, key_on(c, Saved, c.node(1)))
        await target.ping()
        keys = [key for key in range(40) if c.owner(c.ref(BusyWatcher, key)) is c.node(2)]
        for key in keys:
            await c.ref(BusyWatcher, key).watch(target)
            await tell(c.ref(BusyWatcher, key).work)
        await asyncio.sleep(1)
        await c.cut(2, unreachable)
        await c.node(1).stop(target)
        await asyncio.sleep(0.2)
        await c.kill(2)
        await heal(c)
        assert ["stopped"] * len(keys) == NOTICES

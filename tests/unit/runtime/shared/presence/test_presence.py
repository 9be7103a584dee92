"""`presence` on simulated nodes: who is there, for tasks and for actors, while nodes come and go."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import pickle
import tracemalloc
from dataclasses import dataclass
from typing import Any

import pytest

from ringcast import Actor, CallTimeout, CodecError, Inbox, MailboxFull, Node, NodeConfig
from ringcast.runtime.shared.owner import shard_of
from ringcast.runtime.shared.presence import owner_rules, service
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from ringcast.types import Present

from ..one_node import now, on_one_node

HOSTS = [__name__]
NAME = "rooms/lobby"


@dataclass
class User:
    name: str
    typing: bool = False


class Camera(Actor, idle_after=30):
    async def on_start(self) -> None:
        await self.context.enter(self.context.presence("cameras", Camera).enter(self.context.me))

    async def where(self) -> str:
        return self.context.node_id


class Monitor(Actor):
    async def cameras(self) -> list[Camera | None]:
        async with self.context.presence("cameras", Camera).subscribe() as inbox:
            return list((await anext(inbox)).values())


class Tab:
    """An entry on a node, which lasts until `close`."""

    me: Present[Any]

    def __init__(self, on: ClusterNode) -> None:
        self.on = on
        self.block = contextlib.AsyncExitStack()

    async def set(self, value: object) -> None:
        async def change(node: Node) -> None:
            self.me.set(value)

        await self.on.run(change)

    async def close(self) -> None:
        await self.on.run(lambda node: self.block.aclose())


async def open_tab(on: ClusterNode, value: object, of: Any = User) -> Tab:
    tab = Tab(on)
    tab.me = await on.run(lambda node: tab.block.enter_async_context(node.presence(NAME, of).enter(value)))
    return tab


class Watcher:
    """Reads a presence all the time, and keeps what it has been told."""

    def __init__(self) -> None:
        self.entries: dict[str, Any] = {}
        self.changes: list[dict[str, Any]] = []
        self.task: asyncio.Task[None]

    @property
    def names(self) -> list[str]:
        return sorted(user.name for user in self.entries.values())

    async def read(self, inbox: Inbox[dict[str, Any]]) -> None:
        async for changes in inbox:
            self.changes.append(changes)
            for id, value in changes.items():
                if value is None:
                    del self.entries[id]
                else:
                    self.entries[id] = value


async def subscribe(on: ClusterNode, name: str = NAME, of: Any = User) -> Inbox[dict[str, Any]]:
    return await on.run(lambda node: node.presence(name, of).subscribe().__aenter__())


async def watch(on: ClusterNode, name: str = NAME, of: Any = User) -> Watcher:
    async def start(node: Node) -> None:
        watcher.task = asyncio.create_task(watcher.read(inbox))

    watcher = Watcher()
    inbox = await subscribe(on, name, of)
    await on.run(start)
    return watcher


async def take(on: ClusterNode, inbox: Inbox[dict[str, Any]]) -> dict[str, Any]:
    await asyncio.sleep(0.2)
    return await on.run(lambda node: asyncio.wait_for(anext(inbox), 5))


def owner_and_others(c: Cluster) -> list[ClusterNode]:
    """Return the running nodes, the owner of `NAME` first."""
    owner = c.running[0].node._shared.service(service.Presences).link(shard_of(NAME)).owner
    return sorted(c.running, key=lambda node: node.id != owner)


def usage(on: ClusterNode) -> dict[str, Any]:
    return on.node._shared.snapshot()["presences"][0]


@simulated
async def test_a_subscriber_gets_everyone_and_then_the_changes() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        early = await subscribe(c.node(0))
        assert await take(c.node(0), early) == {}
        first_tab = await open_tab(c.node(1), User("ann"))
        second_tab = await open_tab(c.node(1), User("ann"))
        both = {first_tab.me.id: User("ann"), second_tab.me.id: User("ann")}
        assert await take(c.node(0), early) == both
        assert await take(c.node(2), await subscribe(c.node(2))) == both

        await second_tab.set(User("ann", typing=True))
        assert await take(c.node(0), early) == {second_tab.me.id: User("ann", typing=True)}
        await first_tab.close()
        await first_tab.set(User("ghost"))
        assert await take(c.node(0), early) == {first_tab.me.id: None}
        assert usage(c.node(1)) == {"name": "all", "entries": 1, "subscribers": 0, "unsent": 0}


@simulated
async def test_the_first_result_has_the_subscribers_own_entry() -> None:
    async def join(node: Node) -> None:
        online = node.presence(NAME, User)
        async with online.enter(User("ann")) as me, online.subscribe() as inbox:
            assert me.id in await anext(inbox)

    async with cluster(3, hosts=HOSTS) as c:
        for node in c.nodes:
            await watch(node)
            await node.run(join)


@on_one_node
async def test_values_are_checked_and_copied(node: Node) -> None:
    online = node.presence(NAME, User)
    user = User("ann")
    async with online.enter(user) as me, online.subscribe() as one, online.subscribe() as two:
        user.name = "changed"
        seen = (await anext(one))[me.id]
        assert seen == User("ann")
        assert seen is not (await anext(two))[me.id]
        wrong_values: list[Any] = [None, "ann", node.ref(Camera, 1)]
        for wrong in wrong_values:
            with pytest.raises(TypeError):
                me.set(wrong)
        with pytest.raises(CodecError, match="4,096"):
            me.set(User("x" * 4096))
        with pytest.raises(RuntimeError, match="only once"):
            await one.__aenter__()
    with pytest.raises(CodecError, match="4,096"):
        await online.enter(User("x" * 4096)).__aenter__()
    with pytest.raises(TypeError, match="cannot hold None"):
        await node.presence(NAME, User | None).enter(None).__aenter__()
    with pytest.raises(RuntimeError, match="async with"):
        await anext(online.subscribe())
    with pytest.raises(TypeError, match="cannot be sent"):
        pickle.dumps(online)
    with pytest.raises(ValueError, match="printable"):
        node.presence("", User)


@simulated
async def test_an_error_of_on_missed_ends_the_iteration() -> None:
    async with cluster(1) as c:
        await open_tab(c.node(0), "text", str)
        inbox = await subscribe(c.node(0))
        inbox.on_missed = lambda count: count / 0
        with pytest.raises(ZeroDivisionError):
            await take(c.node(0), inbox)


@simulated
async def test_a_value_of_another_type_is_skipped() -> None:
    async with cluster(1, hosts=HOSTS) as c:
        inbox = await subscribe(c.node(0))
        stranger = await open_tab(c.node(0), 5, of=int)
        assert (await take(c.node(0), inbox), inbox.missed) == ({}, 1)
        await stranger.close()
        ann = await open_tab(c.node(0), User("ann"))
        assert await take(c.node(0), inbox) == {ann.me.id: User("ann")}


@pytest.mark.parametrize("values", list(itertools.product([User("ann"), 5], repeat=3)), ids=str)
@pytest.mark.parametrize("subscribes_first", [False, True])
@simulated
async def test_a_reader_is_told_that_an_entry_has_left_if_it_has_got_any_of_its_values(
    values: tuple[object, ...], subscribes_first: bool
) -> None:
    async def story(node: Node) -> list[object]:
        received: list[object] = []

        async def read() -> None:
            async with node.presence(NAME, User).subscribe() as inbox:
                async for changes in inbox:
                    received.extend(changes.values())

        reading = asyncio.create_task(read())
        if subscribes_first:
            await asyncio.sleep(1)
        async with node.presence(NAME, User | int).enter(values[0]) as me:
            for value in values:
                me.set(value)
                await asyncio.sleep(1)
        await asyncio.sleep(1)
        reading.cancel()
        return received

    readable = [value for value, _ in itertools.groupby(values) if isinstance(value, User)]
    async with cluster(1, hosts=HOSTS) as c:
        assert await c.node(0).run(story) == ([*readable, None] if readable else [])


@simulated
async def test_the_memory_of_a_subscription_does_not_grow_with_the_entries() -> None:
    async def bytes_per_subscription(node: Node) -> float:
        online = node.presence(NAME, int)
        async with contextlib.AsyncExitStack() as blocks:
            await asyncio.gather(*(blocks.enter_async_context(online.enter(number)) for number in range(500)))
            await blocks.enter_async_context(online.subscribe())  # This one loads the copy that all readers share.
            tracemalloc.start()
            try:
                for _ in range(20):
                    inbox = await blocks.enter_async_context(online.subscribe())
                    assert len(await anext(inbox)) == 500
                return tracemalloc.get_traced_memory()[0] / 20
            finally:
                tracemalloc.stop()

    async with cluster(1, hosts=HOSTS) as c:
        assert await c.node(0).run(bytes_per_subscription) < 10_000  # A set of the ids would take 33,000.


@simulated
async def test_a_slow_reader_gets_merged_changes() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        ann, bob, cat = [await open_tab(c.node(0), User(name)) for name in ("ann", "bob", "cat")]
        inbox = await subscribe(c.node(1))
        await take(c.node(1), inbox)
        for number in range(20):
            visitor = await open_tab(c.node(0), User("visitor"))
            await ann.set(User(f"ann {number}"))
            await cat.set(User("cat", typing=number % 2 == 0))
            await asyncio.sleep(0.1)
            await visitor.close()
        await bob.close()
        assert await take(c.node(1), inbox) == {ann.me.id: User("ann 19"), bob.me.id: None}


@pytest.mark.parametrize("fault", ["kill", "leave", "power_off", "pause"])
@simulated
async def test_only_the_entries_of_a_lost_owner_vanish(fault: str) -> None:
    async with cluster(3, hosts=HOSTS) as c:
        owner, second, third = owner_and_others(c)
        lost = await open_tab(owner, User("lost"))
        await open_tab(second, User("ann"))
        await open_tab(third, User("bob"))
        watcher = await watch(third)
        await getattr(c, fault)(owner)
        await c.until(lambda: watcher.names == ["ann", "bob"], 30, "the ghost is gone")
        await c.add()
        await c.add()
        await asyncio.sleep(10)
        assert watcher.changes[1:] == [{lost.me.id: None}]
        if fault == "pause":
            await c.resume(owner)


@simulated
async def test_an_entry_returns_with_its_node_which_learns_what_it_has_missed() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        owner, away, third = owner_and_others(c)
        ann = await open_tab(away, User("ann"))
        bob = await open_tab(third, User("bob"))
        here, there = await watch(third), await watch(away)
        await c.partition([away], [owner, third])
        await c.until(lambda: here.names == ["bob"], 30, "ann is gone")
        await ann.set(User("ann", typing=True))
        await bob.close()
        await open_tab(third, User("cat"))
        await open_tab(away, User("dan"))
        await c.heal()
        await c.until(lambda: here.names == there.names == ["ann", "cat", "dan"], 60, "all agree")
        assert here.entries[ann.me.id] == User("ann", typing=True)


@simulated
async def test_actors_are_found_for_as_long_as_they_are_active() -> None:
    async with cluster(3, hosts=HOSTS) as c:
        watcher = await watch(c.node(0), "cameras", Camera)
        hosts = [await c.ref(Camera, key).where() for key in range(9)]
        found = await c.ref(Monitor, 0).cameras()
        assert sorted([await camera.where() for camera in found if camera]) == sorted(hosts)
        survivors = 9 - hosts.count(c.node(2).id)
        await c.kill(2)
        await c.until(lambda: len(watcher.entries) == survivors, 20, "the killed node's cameras are gone")
        await c.until(lambda: not watcher.entries, 90, "the idle cameras are gone")


@simulated
async def test_the_iteration_ends_with_its_node_or_its_block() -> None:
    async with cluster(2, hosts=HOSTS) as c:
        inbox = await subscribe(c.node(0))
        reading = asyncio.ensure_future(c.node(0).run(lambda node: Watcher().read(inbox)))
        await asyncio.sleep(1)
        await c.node(0).run(lambda node: inbox.__aexit__())
        await asyncio.wait_for(reading, 1)

        other = await subscribe(c.node(1))
        reading = asyncio.ensure_future(c.node(1).run(lambda node: Watcher().read(other)))
        await c.leave(1)
        await asyncio.wait_for(reading, 1)


# ---- limits ----


@simulated
async def test_a_full_name_refuses_entries_from_every_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(owner_rules, "ENTRIES_MAX", 3)
    monkeypatch.setattr(service, "ENTRIES_MAX", 3)
    async with cluster(2, hosts=HOSTS) as c:
        watcher = await watch(c.node(1))
        tabs = [await open_tab(c.node(0), User("ann")) for _ in range(3)]
        for node in c.nodes:
            with pytest.raises(MailboxFull, match="has 3 entries"):
                await open_tab(node, User("refused"))
        await tabs[0].close()
        await asyncio.sleep(0.2)
        await open_tab(c.node(1), User("bob"))
        await asyncio.sleep(0.2)
        assert watcher.names == ["ann", "ann", "bob"]
        assert not any(User("refused") in changes.values() for changes in watcher.changes)


@simulated
async def test_a_node_refuses_too_many_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "NAMES_MAX", 2)
    async with cluster(1, hosts=HOSTS) as c:
        await subscribe(c.node(0), "one")
        inbox = await subscribe(c.node(0), "two")
        await subscribe(c.node(0), "one")
        with pytest.raises(MailboxFull, match="2 names"):
            await subscribe(c.node(0))
        with pytest.raises(MailboxFull, match="2 names"):
            await open_tab(c.node(0), User("ann"))
        await c.node(0).run(lambda node: inbox.__aexit__())
        await open_tab(c.node(0), User("ann"))


@simulated
async def test_changes_for_an_unreachable_owner_are_merged_and_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def churn(node: Node) -> float:
        began = now()
        for number in range(1000):
            async with node.presence(NAME, User).enter(User("visitor")):
                ann.me.set(User(f"ann {number}"))
        return now() - began

    monkeypatch.setattr(service, "UNSENT_MAX", 5)
    async with cluster(3, hosts=HOSTS, config=NodeConfig(ask_timeout=3)) as c:
        owner, away, third = owner_and_others(c)
        watcher = await watch(third)
        ann = await open_tab(away, User("ann"))
        await c.partition([away], [owner, third])
        assert await away.run(churn) < 1.1
        assert usage(away)["unsent"] == 3  # ann's last value, and the first visitor's coming and going
        for _ in range(2):
            await open_tab(away, User("bob"))
        with pytest.raises(MailboxFull, match="5 changes"):
            await open_tab(away, User("refused"))
        await ann.set(User("ann at last"))
        with pytest.raises(CallTimeout, match="has not answered"):
            await subscribe(away)
        await c.heal()
        await c.until(lambda: watcher.names == ["ann at last", "bob", "bob"], 60, "the changes have arrived")

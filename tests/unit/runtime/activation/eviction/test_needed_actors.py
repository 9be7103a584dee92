"""A leaving node keeps the actors that nobody else can host for its running work, and waits for no host after that."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import (
    Actor,
    CallError,
    ChildSpec,
    Device,
    DurableActor,
    Labels,
    Local,
    Node,
    NodeConfig,
    Supervisor,
    current_run,
    job,
    own_node,
    props,
    task,
    tell,
)
from ringcast.testing import Cluster, cluster, simulated

DISK = Labels(disk="yes")

events: list[object] = []


@pytest.fixture(autouse=True)
def _forget() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    yield
    events.clear()


class Index(Actor, name="needed.Index"):
    count = 0

    async def add(self) -> int:
        await asyncio.sleep(0.05)
        self.count += 1
        return self.count

    async def note(self, event: object) -> None:
        await asyncio.sleep(0.1)
        events.append(event)

    async def watch_shelf(self) -> None:
        await self.context.watch(self.context.ref(Shelf, 1))


class DiskIndex(Index, name="needed.DiskIndex", placement=DISK):
    async def on_stop(self, reason: object) -> None:
        if self.context.key == "long":
            await asyncio.sleep(0.5)
            events.append("stopped")


class StoredIndex(DurableActor[list[int]], name="needed.StoredIndex", placement=DISK):
    async def add(self) -> int:
        self.state.append(1)
        return len(self.state)

    async def note(self, event: object) -> None:
        await asyncio.sleep(0.1)
        events.append(event)


class Shelf(Actor, name="needed.Shelf"):
    async def add(self) -> None: ...


class Library(Supervisor, name="needed.Library"):
    def __init__(self, is_child_pinned: bool) -> None:
        self.is_child_pinned = is_child_pinned

    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Index), name="index", on=DISK if self.is_child_pinned else None)]


@task
def ingest(index: Any, seconds: float = 3) -> int:
    events.append("began")
    node = own_node()
    node.call(index.add)
    time.sleep(seconds)
    node.tell(index.note, "first")
    count = node.call(index.add)
    node.tell(index.note, "second")
    node.tell(index.note, "third")
    return int(count)


@job(name="needed.plain", placement=DISK)
def plain(index: Any) -> None:
    events.append(ingest(index))


@job(name="needed.late", placement=DISK)
def late(index: Any) -> None:
    time.sleep(3)
    events.append(ingest(index))


@job(name="needed.waiting", placement=DISK)
async def waiting() -> None:
    await asyncio.sleep(3)
    run = current_run()
    assert run is not None
    index = await run.context.lookup(Index, "index")
    events.append(index and await index.add())


@job(name="needed.long", placement=DISK)
def long() -> None:
    node = own_node()
    for _ in range(3 if "restarted" in events else 1000):
        index = node.lookup(Index, "index")
        assert index is not None
        node.call(index.add)


@job(name="needed.long_with_key", placement=DISK)
def long_with_key() -> None:
    node = own_node()
    for _ in range(3 if "restarted" in events else 1000):
        node.call(node.ref(DiskIndex, "long").add)


async def start_index(node: Node, kind: str) -> Any:
    match kind:
        case "keyed":
            return node.ref(Index, 1)
        case "pinned key":
            return node.ref(DiskIndex, 1)
        case "stored key":
            return node.ref(StoredIndex, 1)
        case "pool":
            return await node.pool(props(Index), name="index", size=1, on=DISK)
        case "child" | "tree":
            library = await node.spawn(props(Library, kind == "child"), "library", on=DISK if kind == "tree" else None)
            return await node.lookup(Index, "index", parent=library)
        case _:
            on = {"local": Local(), "device": Device("gpu")}.get(kind, DISK)
            index = await node.spawn(props(Index), "index", on=on)
            if kind == "watcher":
                await index.watch_shelf()
            return index


async def ingest_on_disk(node: Node, index: Any, seconds: float = 3) -> int:
    return await node.tasks(on=DISK).submit(ingest, index, seconds)


async def start_machines(c: Cluster, others: int) -> None:
    await c.add(labels={"disk": "yes"}, devices={"gpu:0": 1})
    for _ in range(others):
        await c.add()
    await c.settled()


async def seconds_to_leave(c: Cluster) -> float:
    began = c.now
    await c.leave(0)
    return c.now - began


@pytest.mark.parametrize(
    ("kind", "others"),
    [
        *((kind, 0) for kind in ("pinned", "keyed", "child", "pool")),
        *((kind, 2) for kind in ("pinned", "device", "local", "child", "pinned key", "stored key")),
    ],
)
@simulated
async def test_a_running_job_keeps_its_actor(kind: str, others: int) -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, others)

        async def begin(node: Node) -> None:
            await node.enqueue(plain, await start_index(node, kind))

        await c.node(0).run(begin)
        await asyncio.sleep(1)
        assert await seconds_to_leave(c) < 6
        assert events == ["began", "first", 2, "second", "third"]


@pytest.mark.parametrize("kind", ["pinned key", "stored key"])
@simulated
async def test_a_pinned_key_starts_for_a_job_that_first_calls_it_during_the_drain(kind: str) -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 2)

        async def begin(node: Node) -> None:
            await node.enqueue(late, await start_index(node, kind))

        await c.node(0).run(begin)
        await asyncio.sleep(1)
        assert await seconds_to_leave(c) < 8
        assert events == ["began", "first", 2, "second", "third"]


@simulated
async def test_no_key_starts_on_a_leaving_node_while_another_of_its_hosts_is_leaving_too() -> None:
    async def add(node: Node) -> None:
        with pytest.raises(CallError, match="no member of the cluster hosts"):
            await node.ref(DiskIndex, 1).add()

    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 3)
        second = await c.add(labels={"disk": "yes"})
        await c.settled()
        for _ in range(8):
            await c.enqueue(waiting)
        await asyncio.sleep(0.5)
        leaving = asyncio.gather(c.leave(0), c.leave(second))
        await asyncio.sleep(1)
        await c.node(0).run(add)
        await leaving


@simulated
async def test_an_async_job_still_finds_its_actor() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 1)
        await c.node(0).run(lambda node: start_index(node, "pinned"))
        await c.enqueue(waiting)
        await asyncio.sleep(1)
        await c.leave(0)
        assert events == [1]


@pytest.mark.parametrize("kind", ["pinned", "pinned key"])
@pytest.mark.parametrize("submitter", [0, 1])
@simulated
async def test_a_running_task_keeps_its_actor(submitter: int, kind: str) -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 1)
        index = await c.node(0).run(lambda node: start_index(node, kind))
        running = asyncio.ensure_future(c.node(submitter).run(lambda node: ingest_on_disk(node, index)))
        await asyncio.sleep(1)
        assert await seconds_to_leave(c) < 6
        assert await running == 2


@simulated
async def test_an_actor_that_can_move_does_not_wait_for_the_job() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 0)
        index = await c.node(0).run(lambda node: node.spawn(props(Index), "index"))
        await c.add()
        await c.settled()
        await c.enqueue(plain, index)
        await asyncio.sleep(1)
        await c.leave(0)
        assert 1 in events  # It has started anew between the two calls.


@simulated
async def test_a_kept_key_moves_when_another_host_joins() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 2)
        index = await c.node(0).run(lambda node: start_index(node, "stored key"))
        running = asyncio.ensure_future(c.node(1).run(lambda node: ingest_on_disk(node, index, 15)))
        await asyncio.sleep(1)
        leaving = asyncio.ensure_future(c.leave(0))
        await asyncio.sleep(1)
        assert await c.node(1).run(lambda node: node.ref(StoredIndex, 1).add()) == 2
        successor = await c.add(labels={"disk": "yes"})
        await asyncio.sleep(3)
        assert (await c.node(1).locate(index)).id == successor.id
        assert await running == 3
        await leaving


@simulated
async def test_a_kept_key_stops_in_order_before_the_end_of_the_drain() -> None:
    async with cluster(0, hosts=[__name__], config=NodeConfig(drain_timeout=6)) as c:
        await start_machines(c, 2)
        id = (await c.enqueue(long_with_key)).id
        await asyncio.sleep(1)
        assert await seconds_to_leave(c) < 8
        assert events == ["stopped"]
        events.append("restarted")
        await c.start(0)
        await c.job_handle(long_with_key, id).result(60)


@simulated
async def test_a_job_that_outlasts_the_drain_does_not_fail_for_its_stopped_actor() -> None:
    async with cluster(0, hosts=[__name__], config=NodeConfig(drain_timeout=6)) as c:
        await start_machines(c, 0)
        await c.node(0).run(lambda node: start_index(node, "pinned"))
        id = (await c.enqueue(long)).id
        await asyncio.sleep(1)
        await c.leave(0)
        events.append("restarted")
        await c.start(0)
        await c.node(0).run(lambda node: start_index(node, "pinned"))
        await c.job_handle(long, id).result(60)


@pytest.mark.parametrize("kind", ["pinned", "pinned key", "device", "watcher", "child", "tree", "pool"])
@simulated
async def test_calls_to_an_actor_without_another_host_do_not_delay_the_stop(kind: str) -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 2)
        index = await c.node(1).run(lambda node: start_index(node, kind))

        async def keep_adding() -> None:
            while True:
                with contextlib.suppress(CallError):
                    await index.add()
                await asyncio.sleep(0.01)

        callers = [asyncio.ensure_future(c.node(1).run(lambda _: keep_adding())) for _ in range(3)]
        await asyncio.sleep(2)
        assert await seconds_to_leave(c) < 4
        for caller in callers:
            caller.cancel()


@simulated
async def test_the_messages_of_such_an_actor_reach_it_after_the_restart() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, 2)
        index = await c.node(1).run(lambda node: start_index(node, "pinned"))
        for number in range(20):
            await c.node(1).run(lambda _, number=number: tell(index.note, number))  # type: ignore[misc]
        assert await seconds_to_leave(c) < 4
        await c.start(0)
        await c.until(lambda: len(events) == 20, 30, "all tells are handled")
        assert events == list(range(20))

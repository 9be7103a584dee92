"""An idle node hardly asks its store, and still notices at once what a node outside its cluster does there."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable
from typing import Any

import pytest

from ringcast import DurableActor, Node, StoreError
from ringcast.runtime.stores import MemoryStore
from ringcast.runtime.stores.versions import FORGET, INTERVAL, RowVersions
from ringcast.testing import cluster, simulated


class Server(MemoryStore):
    """Passes for a store on a server, and counts its requests."""

    def __init__(self) -> None:
        super().__init__()
        self.name = "postgresql://simulated"
        self.requests = 0
        self.versions = RowVersions(self._read_versions)

    async def _read_versions(self, ids: list[str]) -> dict[str, int]:
        self.requests += 1
        await asyncio.sleep(0.002)
        return {id: self._rows[id].ver if id in self._rows else 0 for id in ids}


def _counted(name: str) -> Callable[..., Any]:
    def request(self: Server, *args: Any) -> Any:
        self.requests += 1
        return getattr(MemoryStore, name)(self, *args)

    return request


for _name in ("claim", "write", "reply", "due", "items", "find_items", "read_rows", "prune"):
    setattr(Server, _name, _counted(_name))


class Thing(DurableActor[int], name="idle.Thing"):
    async def add(self) -> None:
        self.state += 1


async def nothing(item: int) -> None:
    """Handle an item."""


@contextlib.asynccontextmanager
async def waiting_readers(node: Node, count: int) -> AsyncGenerator[None]:
    """Serve some queues and subscribe to some kept topics, each used once, and at different times."""

    async def read(name: str, cursor: str | None) -> None:
        async with node.topic(name, int, keep=86_400).subscribe(cursor=cursor) as inbox:
            async for _ in inbox:
                pass

    await node.ref(Thing, 1).add()
    tasks: list[asyncio.Task[None]] = []
    for number in range(count):
        queue = node.queue(f"queue {number}", int)
        tasks.append(asyncio.create_task(queue.serve(nothing)))
        tasks.append(asyncio.create_task(read(f"topic {number}", "reader" if number % 2 else None)))
        await asyncio.sleep(0.17)
        await queue.put(1)
        await node.topic(f"topic {number}", int, keep=86_400).publish(1)
    yield
    for task in tasks:
        assert task.cancel()
    await asyncio.wait(tasks)


@simulated
async def test_an_idle_node_makes_at_most_three_requests_in_two_seconds() -> None:
    store = Server()

    async def idle(node: Node) -> float:
        async with waiting_readers(node, 12):
            await asyncio.sleep(15)
            before = store.requests
            await asyncio.sleep(20)
            return (store.requests - before) / 20

    async with cluster(1, store=store, hosts=[__name__]) as c:
        assert await c.node(0).run(idle) <= 1.5


@simulated
async def test_a_waiting_taker_gets_what_another_cluster_has_put(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_STORE_SHARED", "yes")
    store = Server()

    async def take(node: Node) -> int:
        async with node.queue("mails", int).take() as item:
            return item

    async with cluster(1, store=store, hosts=[]) as c:
        taking = asyncio.create_task(c.node(0).run(take))
        await asyncio.sleep(30)
        script = await c.add(cluster="script", discovery=[])
        await script.run(lambda node: node.queue("mails", int).put(7))
        await c.leave(script)
        assert await asyncio.wait_for(taking, 6) == 7


@simulated
async def test_versions_are_read_for_the_rows_in_use_and_are_unknown_in_an_outage() -> None:
    requests: list[list[str]] = []

    async def read(ids: list[str]) -> dict[str, int]:
        requests.append(ids)
        if len(requests) == 3:
            raise StoreError("away")
        return dict.fromkeys(ids, len(requests))

    versions = RowVersions(read)
    assert [await versions.of(row) for row in "aba"] == [1, None, 1]
    await asyncio.sleep(INTERVAL)
    assert [await versions.of(row) for row in "ab"] == [2, 2]
    await asyncio.sleep(FORGET)
    assert await versions.of("b") is None
    assert requests == [["a"], ["a", "b"], ["b"]]

"""A client's queries reach only the indexes that are open to it, and make a node hold few bytes."""

from __future__ import annotations

import asyncio
import functools
import time
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringcast import Client, DurableActor, Node, NodeConfig, NotAllowed, Unreachable, index, testing
from ringcast.errors import CodecError, StoreError
from ringcast.runtime.durable.indexes import node_indexes
from ringcast.runtime.durable.indexes.class_indexes import ClassIndexes
from ringcast.runtime.durable.indexes.keys import bounds
from ringcast.runtime.links import revocation
from ringcast.runtime.links.authorization import Authorize
from ringcast.stores import MemoryStore
from ringcast.testing import Cluster, cluster, simulated


class Stored(DurableActor[bytes]):
    async def put(self, content: bytes) -> None:
        self.state = content


class Document(Stored, name="queries.Document", expose=True):
    everything = index(lambda _: 0, expose=True)
    by_size = index(len, expose=True)
    for_admins = index(len, expose=False)


class Login(Stored, name="queries.Login", expose=True):
    for_admins = index(len, expose=False)


class Catalog(Stored, name="queries.Catalog"):
    public = index(len, expose=True)
    unsaid = index(len)


class Profile(Stored, name="queries.Profile", expose=True):
    unsaid = index(len)


class Reads:
    """Records the pages that the cluster's store returns, and how many it reads at once."""

    def __init__(self, patch: pytest.MonkeyPatch, c: Cluster, delay: float = 0.0) -> None:
        self.pages: list[list[int]] = []
        self.now = self.most = 0
        store = c.sim.store

        async def entries(*args: Any, **options: Any) -> Any:
            self.now += 1
            self.most = max(self.most, self.now)
            try:
                await asyncio.sleep(delay)
            finally:
                self.now -= 1
            page = await MemoryStore.entries(store, *args, **options)
            self.pages.append([len(payload or b"") for *_, payload in page])
            return page

        async def entry_sizes(*args: Any, enough: int, **options: Any) -> list[int]:
            return [len(payload or b"") for *_, payload in await MemoryStore.entries(store, *args, **options)]

        patch.setattr(store, "entries", entries)
        patch.setattr(store, "entry_sizes", entry_sizes)


def refusing(roles: set[str]) -> Authorize:
    return lambda caller, actor, method: caller.role not in roles


async def first(client: Client, by: Any = Document.everything) -> Any:
    async for found in client.find(by):
        return found.key
    return None


@simulated(tls=True)
async def test_an_index_says_whether_clients_may_use_it() -> None:
    async with cluster(1) as c:
        client = await c.client()
        for cls in (Document, Login, Catalog, Profile):
            await c.ref(cls, 1).put(b"abc")
        for is_open, by in (
            *((True, by) for by in (Document.by_size, Catalog.public)),
            *((False, by) for by in (Document.for_admins, Login.for_admins, Catalog.unsaid, Profile.unsaid)),
        ):
            assert await c.count(by) == 1
            for query in (client.count(by), client.run(functools.partial(first, by=by))):
                if is_open:
                    assert await query == 1
                else:
                    with pytest.raises(NotAllowed, match="expose=True"):
                        await query
        assert [await client.read(client.ref(cls, 1)) for cls in (Document, Catalog)] == [b"abc"] * 2
        for cls in (Login, Profile):
            with pytest.raises(NotAllowed, match="expose=True"):
                await client.read(client.ref(cls, 1))
    with pytest.raises(TypeError, match="expose='no'"):
        index(len, expose="no")  # type: ignore[call-overload]


@simulated(tls=True)
async def test_a_node_with_the_class_and_the_store_does_not_answer_for_hosts_that_are_away() -> None:
    async with cluster(1, authorize=refusing({"client"})) as c:
        front = await c.add(hosts=[], authorize=None)
        await c.ref(Document, 1).put(b"abc")
        assert await front.read(front.ref(Document, 1)) == b"abc"
        client = await c.client(front)
        await c.leave(0)
        await c.settled()
        with pytest.raises(Unreachable, match="no member of the cluster hosts"):
            await client.read(client.ref(Document, 1))


@simulated(tls=True)
async def test_a_query_that_was_passed_on_ends_when_its_caller_is_refused() -> None:
    refused = set[str]()
    async with cluster(1, authorize=refusing(refused)) as c:
        client = await c.client(await c.add(hosts=[], authorize=None))
        assert await client.count(Document.by_size) == 0
        await c.degrade_store(delay=5)
        counting = asyncio.ensure_future(client.count(Document.by_size))
        await asyncio.sleep(0.1)
        refused.add("client")
        await asyncio.wait([counting], timeout=2 * revocation.PAUSE)
        assert "it was under way" in str(counting.exception())


@pytest.mark.slow
@settings(max_examples=15)
@given(st.lists(st.sampled_from([1, 50, 400, 999, 3000]), max_size=12), st.booleans(), st.none() | st.integers(1, 9))
def test_each_state_is_read_once_in_pages_of_few_bytes(sizes: list[int], reverse: bool, limit: int | None) -> None:
    async def main() -> None:
        async with cluster(1) as c:
            for key, size in enumerate(sizes):
                await c.ref(Document, key).put(bytes(size))
            client, reads = await c.client(), Reads(patch, c)
            found = [one async for one in client.find(Document.everything, reverse=reverse, limit=limit)]
            expected = sorted(enumerate(sizes), reverse=reverse)[:limit]
            assert [(one.key, len(one.state)) for one in found] == expected
            assert sum(map(len, reads.pages)) == len(expected)
            assert all(sum(page) <= 1000 or len(page) == 1 for page in reads.pages)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node_indexes, "PAGE_BYTES", 1000)
        testing.run(main, tls=True)


@simulated(tls=True)
async def test_a_store_that_tells_no_sizes_is_judged_by_the_page_before(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_indexes, "PAGE_BYTES", 1000)
    async with cluster(1) as c:
        await asyncio.gather(*(c.ref(Document, key).put(bytes(300)) for key in range(8)))
        client, reads = await c.client(), Reads(monkeypatch, c)
        monkeypatch.setattr(c.sim.store, "entry_sizes", None)
        assert [one.key async for one in client.find(Document.everything)] == list(range(8))
        assert list(map(len, reads.pages)) == [1, 3, 3, 1]


@pytest.mark.parametrize("is_passed_on", [False, True])
@simulated(tls=True)
async def test_a_client_has_few_queries_at_work_though_it_cancels_them(
    is_passed_on: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def impatient(client: Client) -> Any:
        for _ in range(5):
            tasks = [asyncio.create_task(first(client, by)) for by in (Document.everything, Document.by_size) * 4]
            await asyncio.sleep(0.1)
            for task in tasks:
                task.cancel()
        return await asyncio.gather(*(first(client) for _ in range(10)))

    async with cluster(1, config=NodeConfig(client_in_flight_bytes=4 << 20)) as c:
        node = await c.add(hosts=[]) if is_passed_on else c.node(0)
        await c.ref(Document, 1).put(b"abc")
        clients, reads = [await c.client(node) for _ in range(2)], Reads(monkeypatch, c, delay=1.0)
        assert await asyncio.gather(*(client.run(impatient) for client in clients)) == [[1] * 10] * 2
        assert (reads.most, len(reads.pages)) == (4, 4 + 20)


@simulated(tls=True)
async def test_queries_that_wait_for_an_index_hold_up_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    is_whole = ClassIndexes.is_whole

    def but_one(indexes: ClassIndexes, name: str) -> bool:
        return name != "by_size" and is_whole(indexes, name)

    monkeypatch.setattr(ClassIndexes, "is_whole", but_one)
    async with cluster(1) as c:
        await c.ref(Document, 1).put(b"abc")
        clients = [await c.client() for _ in range(3)]
        waiting = [asyncio.ensure_future(client.count(Document.by_size)) for client in clients * 20]
        await asyncio.sleep(1)
        async with asyncio.timeout(1):
            assert await clients[0].count(Document.everything) == 1
        errors = await asyncio.gather(*waiting, return_exceptions=True)
        assert all(isinstance(error, StoreError) and "is not whole yet" in str(error) for error in errors)


@simulated(tls=True)
async def test_no_page_is_read_for_a_client_that_reads_no_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    async def many(client: Client) -> Any:
        return await asyncio.gather(*(first(client) for _ in range(40)))

    async with cluster(1) as c:
        await c.ref(Document, 1).put(bytes(300_000))
        client, reads = await c.client(), Reads(monkeypatch, c, delay=0.1)
        asking = asyncio.ensure_future(client.run(many))
        await asyncio.sleep(0.05)
        await c.pause(client)
        await asyncio.sleep(2)
        assert len(reads.pages) <= 8 + 4
        await c.resume(client)
        assert await asking == [1] * 40


@pytest.mark.parametrize(
    "forged", [("a" * 5000, "b"), ([[0]] * 100, "b"), ("a",) * 100], ids=["long", "nested", "many"]
)
@simulated(tls=True)
async def test_a_query_holds_no_large_arguments(forged: object, monkeypatch: pytest.MonkeyPatch) -> None:
    def forge(*_: object) -> object:
        return forged

    monkeypatch.setattr("ringcast.runtime.durable.indexes.finder.bounds", forge)
    async with cluster(1) as c:
        with pytest.raises(CodecError, match="a malformed count: its arguments"):
            await (await c.client()).count(Document.by_size)


def nested(depth: int, width: int = 1, kind: Any = tuple) -> Any:
    return functools.reduce(lambda inner, _: kind([inner] * width), range(depth), 1)


EXCESSIVE: dict[str, Callable[[], Any]] = {
    "deep": lambda: nested(5000),
    "deep and wide": lambda: nested(60, 2),
    "many parts": lambda: (1,) * 1_000_000,
    "many empty parts": lambda: ((),) * 1_000_000,
    "a long text": lambda: "\x01" * 50_000_000,
    "many bytes": lambda: bytes(50_000_000),
    "many digits": lambda: Decimal("1" * 100_000),
    "just too long": lambda: "é" * 400,
}


@pytest.mark.parametrize("what", EXCESSIVE)
async def test_a_bound_or_a_cursor_that_is_too_deep_or_too_long_is_refused_quickly(
    what: str, ringcast_node: Node
) -> None:
    value, node = EXCESSIVE[what](), ringcast_node
    node.find(Document.by_size)  # the first imports the code
    began = time.thread_time()
    for argument in ("equal", "start", "stop", "after"):
        with pytest.raises(ValueError, match=r"800 bytes|not a cursor"):
            node.find(Document.by_size, **{argument: value})
    assert time.thread_time() - began < 0.5


def test_the_longest_and_the_deepest_bound_still_fit() -> None:
    for value in ("a" * 798, nested(397), ((),) * 400, bytes(399)):
        assert 795 <= len(bounds(value, None, None).low) <= 800
    with pytest.raises(TypeError, match="has no order"):
        bounds(nested(5000, kind=list), None, None)

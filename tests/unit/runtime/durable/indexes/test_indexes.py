"""Indexes as an application uses them: values, failures, builds and clients."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import ringcast
from ringcast import Actor, DurableActor, Node, NodeConfig, handler, index, stored_list, testing
from ringcast.errors import ConfigError, NodeStopped, NotAllowed, StoreError
from ringcast.stores import Claim, MemoryStore, Outcome, Write
from ringcast.testing import cluster, simulated
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.durable.indexes import index_model
from tests.unit.runtime.durable.indexes.index_model import RELEASES, release


@dataclass
class Card:
    value: Any = None
    note: str = ""


def checked(card: Card) -> Any:
    return 1 // 0 if card.value == "raise" else card.value


class Shelf(DurableActor[Card], name="tests.Shelf", expose=True):
    by_value = index(checked, expose=True)
    log = stored_list(str)

    async def on_start(self) -> None:
        if self.context.key == "eager":
            self.state.value = "started"

    async def put(self, value: Any, note: str = "") -> None:
        self.state = Card(value, note)

    async def write_down(self, line: str) -> None:
        await self.log.append(line)

    async def look(self, value: Any) -> tuple[list[Any], int, Card | None]:
        context = self.context
        keys = [found.key async for found in context.find(Shelf.by_value, value)]
        return keys, await context.count(Shelf.by_value), await context.read(context.ref(Shelf, keys[0]))


class Safe(Shelf, name="tests.Safe"):
    """Not exposed."""

    by_value = index(checked)


class Plain(DurableActor[Card], name="tests.Plain", expose=True):
    async def put(self, value: Any) -> None:
        self.state.value = value


async def keys(where: Any, *args: Any, by: Any = Shelf.by_value, **options: Any) -> list[Any]:
    return [found.key async for found in where.find(by, *args, **options)]


@simulated
async def test_entries_follow_the_state_and_queries_touch_nothing() -> None:
    async with cluster(2) as c:
        await asyncio.gather(*(c.ref(Shelf, n).put(("acme", n % 2 == 0)) for n in range(210)))
        await c.ref(Safe, 1).put(("acme", False))
        await c.ref(Shelf, "eager").write_down("a row with a collection")
        assert await c.ref(Shelf, 0).look("started") == (["eager"], 211, Card("started"))
        await c.node(0).stop(c.ref(Shelf, 3))
        before = c.sim.store.rows.claims, c.sim.store.rows.writes
        assert await keys(c.node(1), "acme") == [*range(1, 210, 2), *range(0, 210, 2)]
        assert await keys(c, "acme", limit=201, reverse=True) == [*range(208, -1, -2), *range(209, 17, -2)]
        assert await keys(c, limit=0) == []
        assert await c.read(c.ref(Shelf, 3)) == Card(("acme", False))
        assert await c.read(c.ref(Shelf, "nobody")) is None
        assert (c.sim.store.rows.claims, c.sim.store.rows.writes) == before


class Recording(MemoryStore):
    read_rows, heads = MemoryStore.read_rows, MemoryStore.heads
    entries, count_entries = MemoryStore.entries, MemoryStore.count_entries

    def __init__(self) -> None:
        super().__init__("recording")
        self.writes: list[Write] = []

    async def write(self, write: Write) -> Any:
        self.writes.append(write)
        return await super().write(write)


@simulated
async def test_entries_are_written_only_if_the_value_has_changed() -> None:
    async with cluster(1, store=(store := Recording())) as c:
        shelf = c.ref(Shelf, "a")
        await shelf.put(1)
        await c.node(0).stop(shelf)
        await shelf.put(1.0, "same value")
        await shelf.put(2)
        await shelf.put(None)
        assert [len(one.entries) for one in store.writes if "Shelf" in one.id] == [1, 0, 2, 1]


@pytest.mark.parametrize("value", ["raise", float("nan"), ("a", [1]), [1], "x" * 800])
@simulated
async def test_a_value_that_no_index_can_hold_fails_its_turn(value: Any) -> None:
    async with cluster(1) as c:
        shelf = c.ref(Shelf, "a")
        await shelf.put(1)
        with pytest.raises(StoreError, match=r"Shelf.*index by_value.*not saved"):
            await shelf.put(value)
        assert await shelf.look(1) == (["a"], 1, Card(1))


@simulated
async def test_wrong_queries_are_refused() -> None:
    async with cluster(1) as c:
        await c.ref(Safe, "a").put(1)
        [other] = [found.cursor async for found in c.find(Safe.by_value)]
        for wrong in ("", "abc", "é", other, 7):
            with pytest.raises(ValueError, match="not a cursor"):
                await keys(c, after=wrong)
        with pytest.raises(TypeError, match="None has no order"):
            await keys(c, None)
        with pytest.raises(ValueError, match="limit=-1"):
            await keys(c, limit=-1)
        with pytest.raises(TypeError, match="takes an attribute"):
            await keys(c, by=Shelf.put)
        with pytest.raises(StoreError, match="key is too long"):
            await c.ref(Shelf, b"k" * 900).put(1)
    with pytest.raises(NodeStopped):
        await Node().count(Shelf.by_value)


def test_wrong_declarations_are_refused() -> None:
    with pytest.raises(TypeError, match="version=0"):
        index(checked, version=0)
    with pytest.raises(TypeError, match="plain function"):
        index(Shelf.on_start)
    with pytest.raises(TypeError):
        type("Volatile", (Actor,), {"by": index(checked)})


class OwnStore:
    """A store of an application that was written before indexes."""

    name = "own"

    def __init__(self) -> None:
        inner = MemoryStore("own")
        for name in ("open", "claim", "write", "reply", "due", "prune", "close"):
            setattr(self, name, getattr(inner, name))


@simulated
async def test_a_store_without_indexes_works_and_is_told_what_it_lacks() -> None:
    async with cluster(1, store=OwnStore()) as c:
        await c.ref(Shelf, "a").put(1)
        with pytest.raises(ConfigError, match=r"OwnStore must .* read_rows, heads, entries, count_entries"):
            await c.count(Shelf.by_value)


@pytest.mark.slow
@simulated
async def test_a_build_reports_progress_and_failures_resumes_and_races_with_saves() -> None:
    old = release({})
    async with cluster(1, hosts=[index_model], config=NodeConfig(ask_timeout=3)) as c:
        await asyncio.gather(*(c.ref(old, n).put("a", n) for n in range(400)))
        await c.leave(0)
        new = release({"by": (1, lambda twin: (1 / twin.level,))})
        await c.degrade_store(delay=0.2)
        await c.start(0)
        first = c.sim.store.rows.writes
        await c.until(lambda: c.sim.store.rows.writes > first + 150, 10, "a part of the build")
        await c.kill(0)
        await c.start(0)
        await asyncio.gather(*(c.ref(new, n).put("b", -n) for n in range(1, 400, 3)))
        await c.heal_store()
        levels = {found.key: found.state.level async for found in c.find(new.by)}
        assert list(levels.items()) == sorted(
            ((n, -n if n % 3 == 1 else n) for n in range(1, 400)), key=lambda it: 1 / it[1]
        )
        assert c.sim.store.rows.writes - first <= 400 + 133 + 1  # the row that is left out is tried again
        assert any("left out" in str(line) and "ZeroDivisionError" in str(line) for line in c.sim.log)
        assert not c.sim.store.rows.objections


@simulated
async def test_a_build_says_how_far_it_is_and_fences_a_late_write() -> None:
    old = release({})
    async with cluster(1, hosts=[index_model], config=NodeConfig(ask_timeout=3)) as c:
        await asyncio.gather(*(c.ref(old, n).put("a", 1) for n in range(200)))
        await c.leave(0)
        late = await c.sim.store.claim(Claim('["fleet.Device",999]', "another", 1, "an old node"))
        assert late is not None
        await c.degrade_store(delay=2)
        new = release(RELEASES[1])
        await c.start(0)
        with pytest.raises(StoreError, match=r"Device.by_customer is not whole yet: .* rows are done"):
            await c.count(new.by_customer)
        await c.heal_store()
        assert await c.count(new.by_customer) == 200
        written = await c.sim.store.write(Write('["fleet.Device",999]', late.ver, bytes(16), 1, b""))
        assert written.outcome is Outcome.FENCED


@pytest.mark.slow
@simulated
async def test_an_index_answers_throughout_a_roll_that_adds_another_and_follows_a_migration() -> None:
    first = release(RELEASES[1])
    async with cluster(2, hosts=[index_model]) as c:
        await c.ref(first, "k").put("a", 1)
        assert await c.node(1).count(first.by_customer) == 1
        second = release(RELEASES[2])
        new = await c.add()
        await c.leave(0)
        assert await new.count(second.by_customer) == 1
        with pytest.raises(StoreError, match=f"node {c.node(1).id} hosts the class with other indexes"):
            await new.count(second.by_level)
        await c.leave(1)
        assert await new.count(second.by_level) == 1
        third = release(RELEASES[2], schema=2)
        newer = await c.add()
        await c.leave(new)
        assert await keys(newer, "a k", by=third.by_customer) == ["k"]


@simulated(tls=True)
async def test_a_client_needs_an_exposed_index_and_the_hooks_consent() -> None:
    def authorize(caller: Any, actor: Any, method: str) -> bool:
        return caller.role == "node" or (actor.key, method) != ("secret", "read")

    async with cluster(1, authorize=authorize) as c:
        gateway = await c.add(hosts=[])
        await c.settled()
        when = datetime(2026, 1, 1, tzinfo=UTC)
        await asyncio.gather(*(c.ref(Shelf, ("k", n)).put(when, "x" * 200_000) for n in range(7)))
        client = await c.client(gateway)
        assert await keys(client, when, limit=5) == [("k", n) for n in range(5)]
        assert await client.count(Shelf.by_value) == 7
        assert await client.read(client.ref(Shelf, ("k", 1))) == Card(when, "x" * 200_000)
        assert await client.read(client.ref(Shelf, "none")) is None
        for refused in (client.ref(Shelf, "secret"), client.ref(Plain, 1), client.ref(Safe, 1)):
            with pytest.raises(NotAllowed):
                await client.read(refused)
        with pytest.raises(NotAllowed, match="expose=True"):
            await keys(client, by=Safe.by_value)
        with pytest.raises(StoreError, match="no index by_value of version 2"):
            await client.count(replace(Shelf.by_value, version=2))


@pytest.mark.slow
@pytest.mark.thorough
async def test_a_blocking_client_and_a_restored_backup(tmp_path: Path) -> None:
    store, restored = (f"sqlite:///{tmp_path}/{name}.db" for name in ("state", "restored"))
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        await asyncio.gather(*(node.ref(Shelf, n).put(("acme", n)) for n in range(1100)))

        def blocking() -> None:
            with ringcast.connect([node.address]) as client:
                assert [found.key for found in client.find(Shelf.by_value, "acme", limit=2)] == [0, 1]
                assert client.count(Shelf.by_value) == 1100
                assert client.read(client.ref(Shelf, 2)) == Card(("acme", 2))

        await asyncio.to_thread(blocking)
    assert (await invoke("store", "backup", tmp_path / "backup", "--store", store)).exit_code == 0
    assert (await invoke("store", "restore", tmp_path / "backup", "--store", restored)).exit_code == 0
    async with Node(discovery=[], hosts=[__name__], store=restored) as node:
        assert await keys(node) == list(range(1100))


@simulated(tls=True)
async def test_a_class_that_is_sent_by_value_and_turns_that_share_a_commit() -> None:
    class Score(DurableActor[int], name="tests.Score", shares_commit=True):
        by_share = index(lambda points: 12 // points)

        async def set(self, points: int) -> None:
            self.state = points

    async with cluster(2) as c:
        calls = [c.ref(Score, key).set(points) for key in range(8) for points in (1, 0, 3 + key % 2)]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert [isinstance(one, StoreError) for one in outcomes] == [False, True, False] * 8
        for node in c.nodes:
            assert await keys(node, by=Score.by_share) == [1, 3, 5, 7, 0, 2, 4, 6]


class Survey(DurableActor[int], name="test.IndexSurvey"):
    by_number = index(lambda state: state, expose=True)

    @handler(resumable=True)
    async def run(self) -> int:
        context, index = self.context, Survey.by_number
        for query in (
            lambda: context.count(index),
            lambda: context.read(context.me),
            lambda: anext(context.find(index)),
        ):
            with pytest.raises(RuntimeError, match="make it a step"):
                await query()
        return await context.step("count", context.count, index)


@testing.simulated
async def test_a_run_queries_only_in_a_step() -> None:
    async with testing.cluster(1) as c:
        assert await c.ref(Survey, 0).run() == 0

"""A write leaves out a state that has not changed, and the row holds the same bytes as after a whole write."""

from __future__ import annotations

import asyncio
import os
import random
import time
from contextvars import Context
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest

from ringcast import DurableActor, Node, NodeConfig, handler, index, stored_list, using
from ringcast.runtime.stores.interfaces import COMMITTED, FENCED
from ringcast.stores import (
    Claim,
    MemoryStore,
    PatchedPayload,
    Reply,
    Store,
    Told,
    Write,
    Written,
    commit,
    store_at,
    with_items,
)
from ringcast.testing import cluster, simulated
from tests.servers import Server
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.stores.conftest import KINDS, address, empty
from tests.unit.runtime.stores.proxy import Cut, proxy_before

STATE_BYTES = 60_000
STEPS = 10
CONFIG = NodeConfig(task_slots=0)

# ---- the contract of the stores ----


async def payload_of(store: Store, id: str) -> bytes | None:
    claimed = await store.claim(Claim(id, "one", 1, "node"))
    assert claimed is not None
    return claimed.payload


def random_successor(rng: random.Random, stored: bytes | None) -> bytes | None:
    """Return the next payload of a row: none, a whole one, the same, or one with another start."""
    kind = rng.choice(["none", "whole", "same", "same", "start", "start"])
    if kind == "none":
        return None
    if kind == "whole" or stored is None:
        return rng.randbytes(rng.choice([0, 1, 50, 5000])) * 3
    if kind == "same":
        return PatchedPayload(stored)
    prefix = rng.randbytes(rng.choice([0, 1, 90]))
    replaced = min(rng.choice([0, 1, 90, len(stored)]), len(stored))
    return PatchedPayload.with_prefix(prefix + stored[replaced:], len(prefix), replaced)


@pytest.mark.parametrize("rows", [1, 12], ids=["alone", "in groups"])
async def test_a_row_holds_the_whole_payload_after_any_patches(store: Store, rows: int) -> None:
    async def write_row(id: str) -> None:
        rng = random.Random(id)
        stored = await payload_of(store, id)
        ver = 1
        for number in range(60 // min(rows, 4)):
            stored = random_successor(rng, stored)
            mark = b"%d" % number
            replies = rng.choice([(), (Reply("key", mark, time.time() + 600),)])
            items = rng.choice([(), (("a", mark),), (("a", mark), ("b", None))])
            keep = rng.choice([None, None, 5]) if replies else None
            write = Write(id, ver, os.urandom(16), 1, stored, None, replies, keep, items)
            for _ in range(rng.choice([1, 2])):  # a retry must not apply the patch again
                assert await store.write(write) == COMMITTED
            ver += 1
            if replies:
                assert await store.reply(id, "key", time.time()) == mark
            if items:
                assert await with_items(store).find_items(id, ["a"]) == {"a": mark}
            if rng.random() < 0.5:
                assert await payload_of(store, id) == stored
                ver += 1
        assert await payload_of(store, id) == stored

    await asyncio.gather(*(write_row(f"row {number}") for number in range(rows)))


@pytest.mark.parametrize("rows", [1, 3], ids=["alone", "in groups"])
async def test_the_patch_of_a_former_owner_is_fenced(store: Store, rows: int) -> None:
    async def take_over(id: str) -> None:
        await payload_of(store, id)
        await store.write(Write(id, 1, os.urandom(16), 1, b"old state"))
        await payload_of(store, id)
        await store.write(Write(id, 3, os.urandom(16), 1, b"new value"))
        for patch in (PatchedPayload(b"old state"), PatchedPayload.with_prefix(b"odd state", 3, 3)):
            assert await store.write(Write(id, 2, os.urandom(16), 1, patch)) == FENCED
        assert await payload_of(store, id) == b"new value"

    await asyncio.gather(*(take_over(f"row {number}") for number in range(rows)))


@pytest.mark.parametrize("rows", [1, 3], ids=["alone", "in groups"])
async def test_a_patch_is_never_joined_to_a_payload_of_another_size(store: Store, rows: int) -> None:
    async def patch_wrongly(id: str) -> None:
        await payload_of(store, id)
        await store.write(Write(id, 1, os.urandom(16), 1, b"what an operator has put there"))
        patch = PatchedPayload.with_prefix(b"new state", 3, 3)
        written = await store.write(Write(id, 2, os.urandom(16), 1, patch, items=(("a", b"1"),)))
        found = written, await payload_of(store, id), await with_items(store).find_items(id, ["a"])
        assert found in [(FENCED, b"what an operator has put there", {}), (COMMITTED, b"new state", {"a": b"1"})]

    await asyncio.gather(*(patch_wrongly(f"row {number}") for number in range(rows)))


@pytest.mark.parametrize("cut", [Cut.REQUEST, Cut.ANSWER])
@pytest.mark.parametrize("kind", ["postgresql", "redis"])
async def test_a_patch_whose_connection_is_lost_applies_once(
    kind: str, cut: Cut, request: pytest.FixtureRequest
) -> None:
    server: Server = request.getfixturevalue(kind)
    await empty(server.address)
    async with proxy_before(server.port) as proxy:
        store = store_at(server.address.replace(f":{server.port}", f":{proxy.port}"))
        await store.open()
        await payload_of(store, "a")
        await store.write(Write("a", 1, os.urandom(16), 1, b"a state"))
        await store.write(Write("a", 2, os.urandom(16), 1, PatchedPayload.with_prefix(b"b state", 1, 1)))
        proxy.cut = cut
        await commit(store, Write("a", 3, os.urandom(16), 1, PatchedPayload.with_prefix(b"c state", 1, 1)), 60)
        assert (proxy.cuts, await payload_of(store, "a")) == (1, b"c state")
        await store.close()


# ---- actors ----


@dataclass
class Notes:
    count: int = 0
    text: bytes = b""


class Desk(DurableActor[Notes], name="patched.Desk"):
    lines = stored_list(int)

    async def fill(self, text: bytes) -> None:
        self.state.text = text

    async def count(self) -> None:
        self.state.count += 1

    async def append(self, line: int) -> None:
        await self.lines.append(line)

    async def clear(self) -> None:
        await self.lines.clear()

    async def fail(self) -> None:
        self.state.text = b"never saved"
        await self.lines.append(-1)
        raise ValueError("it fails")

    async def forget(self) -> None:
        await self.context.delete_state()

    async def nothing(self) -> None:
        pass

    async def send(self) -> None:
        await self.context.send(self.context.ref(Desk, "other").nothing)

    @handler(resumable=True)
    async def work(self, steps: int) -> None:
        for number in range(steps):
            await self.context.step(f"step {number}", abs, number)

    @handler(resumable=True)
    async def work_slowly(self, steps: int) -> None:
        for number in range(steps):
            await self.context.step(f"step {number}", asyncio.sleep, 0.5)

    @handler(read_only=True)
    async def content(self) -> tuple[Notes, list[int]]:
        return self.state, [line async for line in self.lines.items()]


class IndexedDesk(Desk, name="patched.IndexedDesk"):
    by_count = index(lambda state: state.count)


async def act_at_random(rng: random.Random, desk: Any, notes: Notes, lines: list[int]) -> None:
    """Make one call, and the same change in the model."""
    match rng.choice(["fill", "count", "append", "append", "clear", "fail", "forget", "keyed", "send", "work"]):
        case "fill":
            notes.text = rng.randbytes(rng.choice([10, 1010, 5000, 5000]))
            await desk.fill(notes.text)
        case "count":
            notes.count += 1
            await desk.count()
        case "append":
            lines.append(rng.randrange(1000))
            await desk.append(lines[-1])
        case "clear":
            lines.clear()
            await desk.clear()
        case "fail":
            with pytest.raises(ValueError, match="it fails"):
                await desk.fail()
        case "forget":
            notes.count = 0
            notes.text = b""
            lines.clear()
            await desk.forget()
        case "keyed":
            await using(desk, idempotency_key=str(rng.random())).nothing()
        case "send":
            await desk.send()
        case _:
            await desk.work(2)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_restarted_node_finds_what_any_calls_have_left(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    await empty(where := address(kind, request, tmp_path))
    options: dict[str, Any] = {"cluster": new_cluster(), "discovery": [], "config": CONFIG}
    options["store"] = MemoryStore() if kind == "memory" else where
    models = {(cls, key): (Notes(), list[int]()) for cls in (Desk, IndexedDesk) for key in range(3)}

    async def use(desk: Any, seed: str, notes: Notes, lines: list[int]) -> None:
        assert await desk.content() == (notes, lines)
        rng = random.Random(seed)
        for _ in range(12):
            await act_at_random(rng, desk, notes, lines)

    for life in range(3):
        async with Node(**options) as node:
            uses = (use(node.ref(*actor), f"{life} {actor}", *model) for actor, model in models.items())
            await asyncio.gather(*uses)


@pytest.mark.parametrize("kind", ["postgresql", "redis"])
async def test_a_run_and_a_stored_list_do_not_send_the_state(kind: str, request: pytest.FixtureRequest) -> None:
    server: Server = request.getfixturevalue(kind)
    await empty(server.address)
    async with proxy_before(server.port) as proxy:
        where = server.address.replace(f":{server.port}", f":{proxy.port}")
        async with Node(cluster=new_cluster(), discovery=[], store=where, config=CONFIG) as node:
            desk = node.ref(Desk, 1)
            await desk.fill(os.urandom(STATE_BYTES * 3))
            before = proxy.request_bytes
            await desk.work(STEPS)
            for line in range(3):
                await desk.append(line)
            await desk.work(1)
            assert proxy.request_bytes - before < STATE_BYTES * 3


async def test_postgresql_does_not_log_the_state_for_a_step(postgresql: Server) -> None:
    await empty(postgresql.address)
    sql = await cast("Any", asyncpg).connect(postgresql.address)
    async with Node(cluster=new_cluster(), discovery=[], store=postgresql.address, config=CONFIG) as node:
        await node.ref(Desk, 1).work(1)
        await node.ref(Desk, 1).fill(os.urandom(STATE_BYTES))
        before = await sql.fetchval("SELECT pg_current_wal_insert_lsn()")
        await node.ref(Desk, 1).work(4 * STEPS)
        logged = await sql.fetchval("SELECT pg_current_wal_insert_lsn()") - before
    await sql.close()
    assert logged < STEPS * STATE_BYTES, "only the start and the end of the run log the state"


async def test_sqlite_does_not_log_the_pages_of_a_payload_that_stay_the_same(tmp_path: Path) -> None:
    """That is why the SQLite store asks for no patches."""
    store = store_at(f"sqlite:///{tmp_path / 'state.db'}")
    await store.open()
    await payload_of(store, "a")
    state = os.urandom(STATE_BYTES * 10)
    await store.write(Write("a", 1, os.urandom(16), 1, b"head 0" + state))
    log = tmp_path / "state.db-wal"
    before = log.stat().st_size
    for ver in range(2, 6):
        await store.write(Write("a", ver, os.urandom(16), 1, b"head %d" % (ver // 2) + state, items=(("a", b"1"),)))
    assert 0 < log.stat().st_size - before < len(state) / 2
    await store.close()


class Watching(MemoryStore):
    """An application's store, which may change what it writes."""

    def __init__(self) -> None:
        super().__init__()
        self.types: set[type] = set()

    async def write(self, write: Write) -> Written:
        self.types.add(type(write.payload))
        return await super().write(write)


class OptedIn(Watching):
    patches_payloads_from = 100


@pytest.mark.parametrize("kind", [Watching, OptedIn])
@simulated
async def test_an_own_store_gets_patches_only_if_it_asks_for_them(kind: type[Watching]) -> None:
    store = kind()
    async with cluster(1, store=store) as nodes:
        await nodes.ref(Desk, 1).fill(bytes(5000))
        await nodes.ref(Desk, 1).append(1)
        await nodes.ref(Desk, 1).work(2)
    assert (PatchedPayload in store.types) == (kind is OptedIn)


class CountingFences(MemoryStore):
    """Has callbacks, as the PostgreSQL store does, so that a step takes the shortcut of repeating the last write."""

    patches_payloads_from = 500
    fenced = 0

    async def write(self, write: Write) -> Written:
        written = await super().write(write)
        self.fenced += written == FENCED
        return written

    def begin(self, write: Write, told: Told[Written], /) -> None:
        task = Context().run(asyncio.ensure_future, self.write(write))
        task.add_done_callback(lambda done: told(done.result(), None))


@simulated
async def test_a_step_does_not_repeat_the_patch_that_has_made_a_payload_too_small_for_patches() -> None:
    async def shrink_head_during_run(desk: Any, state_bytes: int) -> None:
        await desk.fill(bytes(state_bytes))
        await desk.append(1)
        run = asyncio.ensure_future(desk.work_slowly(3))
        await asyncio.sleep(0.1)
        await desk.clear()
        await run

    store = CountingFences()
    async with cluster(1, store=store) as nodes:
        await asyncio.gather(*(shrink_head_during_run(nodes.ref(Desk, size), size) for size in range(200, 500, 20)))
    assert store.fenced == 0

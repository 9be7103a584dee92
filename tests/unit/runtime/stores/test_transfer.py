"""`ringcast store backup`, `restore` and `copy`, between real stores of every kind."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import itertools
import json
import os
import sqlite3
import stat
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest
import redis.asyncio
from click.testing import CliRunner, Result

from ringcast import Actor, DurableActor, Node, NodeConfig, Seeds, StoreError, handler, using
from ringcast.runtime.cli.store import store as commands
from ringcast.runtime.stores import Claim, Reply, Store, Write, commit, store_at, with_items
from ringcast.runtime.stores.backup_file import BackupSource, BackupTarget
from ringcast.runtime.stores.fresh_counts import least_version, least_view_number
from ringcast.runtime.stores.interfaces import RemovingStore
from ringcast.runtime.stores.postgresql.transfer import PostgreSQLTransfer
from ringcast.runtime.stores.redis.transfer import RedisTransfer
from ringcast.runtime.stores.sqlite.transfer import SQLiteTransfer
from ringcast.runtime.stores.transfer import (
    BATCH,
    BATCH_BYTES,
    Batch,
    Record,
    RecordTally,
    Table,
    TransferSource,
    transfer,
)
from ringcast.testing import wait_for_sent_work
from tests.servers import Server, free_port, redis_server

KINDS = "sqlite", "postgresql", "redis"
DRIVERS: Any = asyncpg, redis.asyncio.Redis  # which have no types, or few
LATER = 4_000_000_000.5
ODD = '["shop.Cart","ü:*[x]\\"\'; --"]'
ITEMS = tuple((f"item {n:05}", bytes([n % 256]) * (n % 3)) for n in range(BATCH + 5))

New = Callable[[str], Awaitable[str]]


class Count(DurableActor[int], name="transfer.Count"):
    async def add(self) -> int:
        self.state += 1
        return self.state

    async def epoch(self) -> int:
        return self.context.epoch


class Plain(Actor, name="transfer.Plain"):
    async def epoch(self) -> int:
        return self.context.epoch


@pytest.fixture
def new(request: pytest.FixtureRequest, tmp_path: Path) -> New:
    """Returns the address of another empty store of a kind."""
    numbers = itertools.count(1)

    async def make(kind: str) -> str:
        if kind == "sqlite":
            return f"sqlite:///{tmp_path}/{next(numbers)}.db"
        server: Server = request.getfixturevalue(kind)
        if kind == "redis":
            address = f"{server.address.removesuffix('0')}{next(numbers)}"
            async with DRIVERS[1].from_url(address) as client:
                await client.flushdb()
            return address
        connection = await DRIVERS[0].connect(server.address)
        name = f"copy_{uuid.uuid4().hex}"
        await connection.execute(f"CREATE DATABASE {name}")
        await connection.close()
        return server.address.removesuffix("postgres") + name

    return make


async def run(*words: object, **environment: str) -> Result:
    arguments = [str(word) for word in words]
    return await asyncio.to_thread(CliRunner().invoke, commands, arguments, env=environment, catch_exceptions=False)


async def succeeds(*words: object) -> dict[str, Any]:
    result = await run(*words, "--json")
    assert result.exit_code == 0, result.output
    document: dict[str, Any] = json.loads(result.stdout)
    return document


async def refused(*words: object, code: int = 1) -> str:
    result = await run(*words)
    assert (result.exit_code, result.stdout) == (code, ""), result.output
    return result.stderr


@contextlib.asynccontextmanager
async def opened(address: str) -> AsyncGenerator[Store]:
    store = store_at(address)
    try:
        await store.open()
        yield store
    finally:
        await store.close()


def file_of(address: str) -> Path:
    return Path(address.removeprefix("sqlite:///"))


def end(address: str) -> SQLiteTransfer | PostgreSQLTransfer | RedisTransfer:
    if address.startswith("sqlite"):
        return SQLiteTransfer(file_of(address))
    return RedisTransfer(address, address) if address.startswith("redis") else PostgreSQLTransfer(address)


def quietly(step: str, done: RecordTally) -> None:
    pass


async def save(store: Store, id: str, payload: bytes | None, **more: Any) -> None:
    claimed = await store.claim(Claim(id, "lineage", 7, "node"))
    assert claimed is not None
    await commit(store, Write(id, claimed.ver, uuid.uuid4().bytes, 3, payload, **more), 10)


async def filled(address: str) -> str:
    async with opened(address) as store:
        await save(store, ODD, b"\0\xff", due=1234.000001, replies=(Reply("a:ü", b"first", LATER),))
        await save(store, ODD, b"\0\xfe", due=1234.000001, replies=(Reply("b", b"", LATER),))
        await save(store, "empty", b"", due=0.0)
        await save(store, "large", bytes(100_000), items=(("one", b"1"),))
        await save(store, "deleted", None, items=ITEMS)
        await store.claim(Claim("claimed", "lineage", 2**53, "node"))
    return address


async def records(source: TransferSource) -> set[Record]:
    async with contextlib.aclosing(source):
        await source.open()
        return {record async for batch in source.read() for record in batch.records}


async def require_filled(address: str, *, is_restored: bool = False) -> None:
    """Check through the store's own interface that it holds what `filled` has written."""
    async with opened(address) as store:
        assert await store.due(LATER, None, 10) == [(0.0, "empty"), (1234.000001, ODD)]
        assert [await store.reply(ODD, key, time.time()) for key in ("a:ü", "b")] == [b"first", b""]
        assert await with_items(store).items("deleted", None, 2 * BATCH) == list(ITEMS)
        assert await with_items(store).find_items("large", ["one", "two"]) == {"one": b"1"}
        assert await store.claim(Claim(ODD, "lineage", 6, "an older view")) is None
        expected = {ODD: (5, 3, b"\0\xfe"), "empty": (3, 3, b""), "large": (3, 3, bytes(100_000))}
        floor = await store.claim(Claim("missing", "other", 1, "node"))
        assert floor is not None
        assert (floor.ver > 1) is is_restored
        for id, (ver, *rest) in {**expected, "deleted": (3, 3, None), "claimed": (2, 0, None)}.items():
            claimed = await store.claim(Claim(id, "other", 1, "node"))
            assert claimed is not None
            assert (claimed.ver, claimed.schema, claimed.payload) == (max(ver, floor.ver), *rest)
        await save(store, ODD, b"", replies=(Reply("c", b"", LATER),), keep=2)  # which reply is the oldest?
        assert [await store.reply(ODD, key, time.time()) for key in ("a:ü", "b")] == [None, b""]


@pytest.mark.parametrize(("origin", "kind"), list(itertools.product(KINDS, KINDS)))
async def test_a_copy_holds_everything_and_is_another_store(origin: str, kind: str, new: New) -> None:
    source, target = await filled(await new(origin)), await new(kind)
    done = await succeeds("copy", source, target)
    assert (done["rows"], done["replies"], done["items"]) == (5, 2, len(ITEMS) + 1)
    assert (done["verified"], done["source_changed"]) == (True, False)
    assert await records(end(target)) == await records(end(source))
    await require_filled(target)
    async with opened(source) as one, opened(target) as two:
        assert await one.open() != await two.open()


@pytest.mark.parametrize(("origin", "kind"), list(zip(KINDS, (*KINDS[1:], KINDS[0]), strict=True)))
async def test_a_backup_is_private_and_restores_to_another_kind(
    origin: str, kind: str, new: New, tmp_path: Path
) -> None:
    source, target, file = await filled(await new(origin)), await new(kind), tmp_path / "shop.backup"
    result = await run("backup", file, RINGCAST_STORE=source)
    assert f"to {file} and verified it" in result.stdout
    assert {line.split()[0] for line in result.stderr.splitlines()} == {"copying", "verifying"}
    assert (await succeeds("restore", file, "--store", target))["rows"] == 5
    for private in (file, *([file_of(target)] * (kind == "sqlite"))):
        assert stat.S_IMODE(private.stat().st_mode) == 0o600
    await require_filled(target, is_restored=True)


async def test_without_an_address_the_default_store_of_the_cluster_is_meant(tmp_path: Path) -> None:
    one, two = uuid.uuid4().hex, uuid.uuid4().hex
    async with Node(cluster=one, discovery=[]) as node:
        await node.ref(Count, 1).add()
        await succeeds("backup", tmp_path / "file", "--cluster", one)
    await succeeds("restore", tmp_path / "file", "--cluster", two)
    async with Node(cluster=two, discovery=[]) as node:
        assert await node.ref(Count, 1).add() == 2


def lone_node(store: str, **options: Any) -> Node:
    """On a server, it looks for others. So it follows the cluster's row, and founds its generation in another way."""
    address = f"127.0.0.1:{free_port()}"
    discovery = [] if store.startswith("sqlite") else [Seeds([address])]
    return Node(listen=address, discovery=discovery, store=store, **options)


@pytest.mark.parametrize("kind", ["sqlite", *(pytest.param(one, marks=pytest.mark.slow) for one in KINDS[1:])])
async def test_epochs_grow_across_a_restore_and_a_copy(kind: str, new: New, tmp_path: Path) -> None:
    async def epochs(store: str) -> list[int]:
        async with lone_node(store) as node:
            refs = node.ref(Plain, 1), node.ref(Count, "in the backup"), node.ref(Count, "made after it")
            return [await ref.epoch() for ref in refs]

    store, restored, copy = await new(kind), await new(kind), await new(kind)
    async with lone_node(store) as node:
        await node.ref(Count, "in the backup").add()
    await succeeds("backup", tmp_path / "backup", "--store", store)
    before = await epochs(store)
    await succeeds("restore", tmp_path / "backup", "--store", restored)
    await succeeds("copy", store, copy)
    for target in (restored, copy):
        assert [later > earlier for earlier, later in zip(before, await epochs(target), strict=True)] == [True] * 3


tenant: ContextVar[str] = ContextVar("tenant", default="-")
is_billing = asyncio.Event()


class Patient(DurableActor[list[str]], name="transfer.Patient"):
    @handler(background=True)
    async def summary(self) -> str:
        return f"private {uuid.uuid4()}"

    async def visit(self) -> None:
        await self.context.send(self.context.ref(Invoices, 1).add)


class Invoices(DurableActor[list[str]], name="transfer.Invoices"):
    async def add(self) -> None:
        if not is_billing.is_set():
            raise ValueError("not yet")
        self.state.append(tenant.get())


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_carried_values_and_background_replies_are_restored_and_erased(
    kind: str, new: New, tmp_path: Path
) -> None:
    async def stored_bytes(store: str) -> bytes:
        copy = await new("sqlite")
        await succeeds("copy", store, copy)
        return file_of(copy).read_bytes()

    store, restored, erased = await new("sqlite"), await new(kind), await new(kind)
    is_billing.clear()
    async with lone_node(store, carry=[tenant]) as node:
        with tenant.set("private tenant"):
            await node.ref(Patient, 1).visit()
            summary = await using(node.ref(Patient, 1), idempotency_key="once").summary()
    await succeeds("backup", tmp_path / "backup", "--store", store)
    for target in (restored, erased):
        await succeeds("restore", tmp_path / "backup", "--store", target)

    before = await stored_bytes(erased)
    assert b"private tenant" in before
    assert summary.encode() in before
    async with lone_node(erased, carry=[tenant]) as node:
        await node.erase(node.ref(Patient, 1))
    assert b"private" not in await stored_bytes(erased)

    is_billing.set()
    async with lone_node(restored, carry=[tenant]) as node:
        assert await using(node.ref(Patient, 1), idempotency_key="once").summary() == summary
        await wait_for_sent_work(node)
        assert await node.read(node.ref(Invoices, 1)) == ["private tenant"]


async def test_a_restore_raises_the_floor_that_its_backup_has(new: New, tmp_path: Path) -> None:
    source, target = await new("sqlite"), await new("sqlite")
    async with opened(source) as store:
        await save(store, "removed", None)
        assert await cast("RemovingStore", store).remove_rows([("removed", 2)]) == ["removed"]
    await succeeds("backup", tmp_path / "backup", "--store", source)
    least = least_version(time.time())
    await succeeds("restore", tmp_path / "backup", "--store", target)
    async with opened(target) as store:
        claimed = await store.claim(Claim("removed", "other", 1, "node"))
        assert claimed is not None
        assert claimed.ver > least


@pytest.mark.parametrize(("year", "is_used"), [(1970, False), (2027, True), (2085, True), (2100, False)])
def test_counts_begin_at_the_clock_only_if_it_fits(year: int, *, is_used: bool) -> None:
    now = (year - 1970) * 365.25 * 86_400
    assert (least_view_number(now) > 0, least_version(now) > 0) == (is_used, is_used)
    assert least_view_number(now) < 1 << 31
    assert least_version(now) < 1 << 46  # The number of a sent message has 17 more bits.


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
async def test_fences_grow_across_each_restore(kind: str, new: New, tmp_path: Path) -> None:
    fences: list[int] = []

    async def run_node(store: str) -> None:
        async with lone_node(store) as node, node.lock("report", durable=True) as fence:
            fences.append(fence)
        await asyncio.sleep(1.5)  # A claim stands for a second of the clock.

    store = await new(kind)
    await run_node(store)
    await succeeds("backup", tmp_path / "backup", "--store", store)
    for _ in range(2):
        await run_node(store)
        await run_node(store)
        store = await new(kind)
        await succeeds("restore", tmp_path / "backup", "--store", store)
        await run_node(store)
    assert fences == sorted(set(fences))


async def test_replies_expire_in_redis_as_they_would_have(new: New) -> None:
    source, target = await new("sqlite"), await new("redis")
    async with opened(source) as store:
        await save(store, "row", b"", replies=(Reply("past", b"1", 1000.25), Reply("future", b"2", LATER)))
    assert (await succeeds("copy", source, target))["replies"] == 2
    assert [one for one in await records(end(target)) if len(one) == 5] == [("row", "future", 2, b"2", LATER)]


@pytest.mark.parametrize("lacks", [[], ["-pexpiretime"]], ids=["7", "6.2"])
async def test_redis_with_the_rights_of_a_node_and_a_reply_without_expiry(lacks: list[str], new: New) -> None:
    source, target, user = await filled(await new("redis")), await new("redis"), uuid.uuid4().hex
    rights = "on", ">hunter2", "~ringcast:*", "+@all", "-@admin", "-@dangerous", "+info", *lacks
    async with DRIVERS[1].from_url(source) as client:
        await client.execute_command("ACL", "SETUSER", user, *rights)
        assert await client.persist(f"ringcast:reply:{ODD}:b")
    done = await succeeds("copy", *(one.replace("//", f"//{user}:hunter2@") for one in (source, target)))
    assert "hunter2" not in json.dumps(done)
    expiries = {one[1]: one[4] for one in await records(end(target)) if len(one) == 5}
    assert LATER - 5 < expiries["a:ü"] < LATER + 5 < expiries["b"]
    await require_filled(target)


async def test_a_redis_server_that_is_full_or_evicts_is_refused(new: New) -> None:
    source = await new("sqlite")
    async with opened(source) as store:
        for name in "abc":
            await save(store, name, b"private!" * (BATCH_BYTES // 8))
    with redis_server(settings={"maxmemory": "6mb"}) as server:
        said = await refused("copy", source, server.address)
        assert ("raise its maxmemory" in said, "private!" in said) == (True, False), said
        async with DRIVERS[1].from_url(server.address) as client:
            await client.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
        assert "set maxmemory-policy noeviction" in await refused("copy", source, server.address)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_target_that_is_not_empty_is_left_alone(kind: str, new: New) -> None:
    source, target = await filled(await new("sqlite")), await new(kind)
    async with opened(target) as store:
        await save(store, "precious", b"1")
        before = await store.open(), await records(end(target))
        for origin in (source, target):
            assert f"{store.name} is not empty" in await refused("copy", origin, target)
        await save(store, "deleted", None)  # it still takes writes
        assert before[1] < await records(end(target))
        assert await store.open() == before[0]


@pytest.mark.parametrize("kind", KINDS)
async def test_a_store_that_was_only_opened_is_empty(kind: str, new: New) -> None:
    async with opened(target := await new(kind)):
        pass
    await succeeds("copy", await filled(await new("sqlite")), target)
    await require_filled(target)


@pytest.mark.parametrize("kind", KINDS)
async def test_a_source_that_is_no_store_is_refused_and_nothing_is_created(kind: str, new: New, tmp_path: Path) -> None:
    assert "holds no ringcast store" in await refused("backup", tmp_path / "file", "--store", await new(kind))
    assert os.listdir(tmp_path) == []


async def test_sqlite_files_that_nodes_use(new: New, tmp_path: Path) -> None:
    source, target = await new("sqlite"), await new("sqlite")
    async with Node(cluster=uuid.uuid4().hex, discovery=[], store=source) as node:
        await node.ref(Count, 1).add()
        assert f"{source} is in use" in await refused("copy", await filled(await new("sqlite")), source)
        result = await run("copy", source, target)
        assert (result.exit_code, f"Warning: nodes are using {source}" in result.stderr) == (0, True)
        # Another process, because closing the file here would release the node's locks.
        process = await asyncio.create_subprocess_exec("cp", file_of(source), tmp_path / "plain.db")
        await process.wait()
    assert "without its log" in await refused("copy", f"sqlite:///{tmp_path}/plain.db", await new("sqlite"))


@pytest.mark.parametrize("kind", KINDS)
async def test_an_interrupted_copy_is_refused_until_it_is_run_again(kind: str, new: New, tmp_path: Path) -> None:
    source, target = await filled(await new("sqlite")), await new(kind)

    def interrupt(step: str, done: RecordTally) -> None:
        if done.counts["items"]:
            raise InterruptedError

    with pytest.raises(InterruptedError):
        await transfer(end(source), end(target), interrupt)
    with pytest.raises(StoreError, match="holds an unfinished copy"):
        await Node(
            cluster=uuid.uuid4().hex, discovery=[], store=target, config=NodeConfig(store_start_timeout=0.01)
        ).start()
    assert "holds an unfinished copy" in await refused("backup", tmp_path / "file", "--store", target)
    await succeeds("copy", source, target)
    await require_filled(target)


@pytest.mark.parametrize("kind", KINDS)
async def test_of_two_copies_into_one_target_the_earlier_fails(kind: str, new: New) -> None:
    source, target = await filled(await new("sqlite")), await new(kind)
    async with contextlib.aclosing(end(target)) as earlier:
        await earlier.begin()
        await succeeds("copy", source, target)
        with pytest.raises(StoreError, match="taken over"):
            await earlier.write(Batch(Table.ITEMS, [("deleted", "stray", b"")]))
        with pytest.raises(StoreError, match="taken over"):
            await earlier.finish("new")
    await require_filled(target)


async def test_a_target_that_changes_a_value_fails_verification(new: New) -> None:
    source, target = await filled(await new("sqlite")), await new("sqlite")

    def spoil(step: str, done: RecordTally) -> None:
        if step == "copying":
            with contextlib.closing(sqlite3.connect(file_of(target))) as file, file:
                file.execute("UPDATE ringcast_state SET due = 5 WHERE id = 'empty'")

    with pytest.raises(StoreError, match="does not hold what was written"):
        await transfer(end(source), end(target), spoil)
    with pytest.raises(StoreError, match="unfinished copy"):
        await records(end(target))


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
async def test_a_snapshot_does_not_show_what_is_written_meanwhile(kind: str, new: New) -> None:
    address = await filled(await new(kind))
    before, found = await records(end(address)), set[Record]()
    async with opened(address) as store, contextlib.aclosing(end(address)) as source:
        await source.open()
        async for batch in source.read():
            found.update(batch.records)
            await save(store, "large", b"new", items=(("one", None), ("two", bytes(4 << 20))))  # forces checkpoints
        assert await source.has_changed()
    assert found == before
    assert ("large", "two", bytes(4 << 20)) in await records(end(address))


@pytest.mark.parametrize("writer", ["node", "first release", "first release, new row"])
async def test_redis_is_refused_if_it_is_written_to_meanwhile(writer: str, new: New) -> None:
    address = await filled(await new("redis"))
    async with (
        opened(address) as store,
        DRIVERS[1].from_url(address) as client,
        contextlib.aclosing(end(address)) as source,
    ):
        batches = source.read()
        await anext(batches)
        if writer == "node":
            await save(store, "large", b"new")
        else:  # it does not count its writes
            await client.hincrby(f"ringcast:state:{'new' if 'new' in writer else 'large'}", "ver")
        with pytest.raises(StoreError, match=r"is being written to.*stop the nodes"):
            [batch async for batch in batches]


async def test_every_cut_and_every_changed_byte_of_a_backup_is_noticed(new: New, tmp_path: Path) -> None:
    source, target, file = await new("sqlite"), await new("sqlite"), tmp_path / "file"
    async with opened(source) as store:
        await save(store, "row", b"state", replies=(Reply("key", b"reply", LATER),), items=(("key", b"value"),))
    await succeeds("backup", file, "--store", source)
    whole = file.read_bytes()
    cases = [(whole[:at], "is cut short") for at in range(len(whole))]
    cases += [(whole[:at] + bytes([byte ^ 1]) + whole[at + 1 :], "is damaged") for at, byte in enumerate(whole)]
    cases += [(whole * 2, "is damaged"), (gzip.compress(whole), "unpack it first")]
    cases += [(file_of(source).read_bytes(), "ringcast store copy")]
    for content, why in cases:
        file.write_bytes(content)
        with pytest.raises(StoreError, match=why) as caught:
            await transfer(BackupSource(file), end(target), quietly)
        assert str(caught.value).startswith(str(file))
    assert "cannot be read: No such file" in await refused("restore", tmp_path / "none", "--store", target)
    assert "not a regular file" in await refused("restore", tmp_path, "--store", target)
    assert not file_of(target).exists()


async def test_a_backup_replaces_only_a_backup_and_only_when_it_is_whole(new: New, tmp_path: Path) -> None:
    source, file = await filled(await new("sqlite")), tmp_path / "backups" / "file"
    assert f"{file} cannot be written" in await refused("backup", file, "--store", source)
    file.parent.mkdir()
    assert "not a regular file" in await refused("backup", file.parent, "--store", source)
    await succeeds("backup", file, "--store", source)
    assert f"{file} is not empty" in await refused("backup", file, "--store", source)
    await succeeds("backup", file, "--store", source, "--overwrite")
    itself = file_of(source)
    assert "it is not a ringcast backup" in await refused("backup", itself, "--store", source, "--overwrite")
    whole = file.read_bytes()

    def interrupt(step: str, done: RecordTally) -> None:
        raise InterruptedError

    with pytest.raises(InterruptedError):
        await transfer(end(source), BackupTarget(file, overwrite=True), interrupt)
    assert (list(file.parent.iterdir()), file.read_bytes()) == ([file], whole)


@pytest.mark.parametrize("scheme", ["postgresql", "redis", "mysql"])
async def test_no_password_is_shown(scheme: str, new: New, tmp_path: Path) -> None:
    address, source = f"{scheme}://ann:hunter2@127.0.0.1:{free_port()}/0", await filled(await new("sqlite"))
    for words in (
        ("copy", source, address),
        ("copy", address, source),
        ("copy", source, source, address),
        ("backup", tmp_path / "file", "--store", address),
        ("backup", tmp_path / "file", address),
        ("backup", address, "--store", source),
        ("restore", address),
    ):
        result = await run(*words)
        assert result.exit_code != 0
        assert "hunter2" not in result.output


async def test_no_password_is_shown_after_success(new: New) -> None:
    target = (await new("postgresql")).replace("ringcast@", "ringcast:hunter2@")
    assert "hunter2" not in json.dumps(await succeeds("copy", await filled(await new("sqlite")), target))


async def test_a_store_in_memory_is_refused(new: New) -> None:
    assert "exists only inside a node" in await refused("copy", "memory:", await new("sqlite"), code=2)


@pytest.mark.parametrize("kind", KINDS)
async def test_large_values_travel_a_few_at_a_time(kind: str, new: New) -> None:
    address, value, sizes = await new(kind), bytes(BATCH_BYTES // 2), list[int]()
    async with opened(address) as store:
        for name in "abc":
            await save(store, name, value, items=(("key", value),))
    async with contextlib.aclosing(end(address)) as source:
        await source.open()
        sizes += [len(batch.records) async for batch in source.read()]
    assert sum(sizes) == 6
    assert max(sizes) <= 2


@pytest.mark.parametrize("step", ["copying", "verifying"])
async def test_a_copy_ends_whenever_it_is_cancelled(new: New, step: str) -> None:
    """Ctrl-C cancels the copy, also while the Redis driver sends a command."""
    source, loop = await filled(await new("redis")), asyncio.get_running_loop()
    target = await new("redis")

    async def is_cancelled_after(ticks: int) -> bool:
        def count_down(left: int) -> None:
            if left:
                loop.call_soon(count_down, left - 1)
            elif not task.cancelling():
                task.cancel()

        def progress(now: str, _: RecordTally) -> None:
            if now == step:
                count_down(ticks)

        task = asyncio.create_task(transfer(end(source), end(target), progress))
        await asyncio.wait([task])
        return task.cancelled()

    for ticks in range(1, 6):
        assert await is_cancelled_after(ticks), f"the cancellation after {ticks} ticks was lost"

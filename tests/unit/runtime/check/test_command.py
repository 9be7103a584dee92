"""The command reads each kind of store while a node writes to it, needs no right to write, and changes nothing."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import json
import os
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from ringcast import DurableActor, Node, NodeConfig, handler, start
from tests.servers import postgresql_server, redis_server
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import new_cluster

WAITING = 7


class Shipment(DurableActor[int], name="check.Shipment"):
    @handler(resumable=True, strict=True)
    async def ship(self) -> None:
        print("output of the application")
        await self.context.step(first_step, int)
        await asyncio.to_thread(int)
        await self.context.approval("customs")

    @handler(resumable=True, strict=True)
    async def churn(self) -> None:
        for number in range(3):
            await self.context.step(f"count {number}", self.count)
        await self.context.continue_as_new()

    @handler(from_sql=True)
    async def count(self) -> None:
        self.state += 1


first_step = "pack"


def same_code() -> Node:
    return Node(cluster="never started", discovery=[], hosts=[__name__])


def changed_code() -> Node:
    global first_step
    first_step = "wrap"
    return same_code()


def noisy_code() -> Node:
    os.write(1, b"output of a C library")
    atexit.register(print, "goodbye")
    return same_code()


def broken_code() -> Node:
    raise KeyError("DATABASE_URL")


def failing_provider() -> Node:
    return Node(discovery=[], provide={int: lambda: 1 // 0})


@pytest.fixture(autouse=True)
def _first_release(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    monkeypatch.setitem(globals(), "first_step", "pack")


@contextlib.asynccontextmanager
async def node_with_runs(store: str) -> AsyncIterator[Node]:
    config = NodeConfig(task_slots=0, drain_timeout=0.5)
    async with Node(cluster=new_cluster(), discovery=[], hosts=[__name__], store=store, config=config) as node:
        for key in range(WAITING):
            run = await start(node.ref(Shipment, f"\x1b[2J{key}").ship)
            while not await run.approvals():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        yield node


async def checked(code: str, *words: object, **env: str) -> Result:
    return await invoke("check", f"--node={__name__}:{code}", *words, **env)


def files_in(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file()}


async def test_a_store_and_its_backup_give_the_same_findings_and_stay_unchanged(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/shop.db"
    async with node_with_runs(store):
        pass
    await invoke("store", "backup", tmp_path / "backup", "--store", store)
    before = files_in(tmp_path)

    fitting = await checked("same_code", RINGCAST_STORE=store)
    assert (fitting.exit_code, fitting.stdout.splitlines()[-1]) == (0, "No findings.")
    as_text = await checked("changed_code", "--store", store)
    assert as_text.exit_code == 1
    assert f"{WAITING} x a run of ship would be blocked" in as_text.stdout
    assert "\x1b" not in as_text.stdout
    [finding] = json.loads((await checked("changed_code", "--backup", tmp_path / "backup", "--json")).stdout)[
        "findings"
    ]
    assert (finding["class"], finding["kind"], finding["count"]) == ("check.Shipment", "blocked", WAITING)
    failed = await checked("failing_provider", "--store", store)
    assert (failed.exit_code, "provider of int" in failed.error) == (2, True)
    assert files_in(tmp_path) == before


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (["missing"], "has no 'missing'"),
        (["same_code", "--node=no_such_module:node"], "cannot import"),
        (["WAITING"], "it takes a Node"),
        (["broken_code"], "DATABASE_URL"),
        (["same_code", "--store=memory:"], "cannot be read from outside"),
        (["same_code", "--store=sqlite:///missing.db"], "holds no ringcast store"),
        (["same_code", f"--backup={__file__}"], "not a ringcast backup"),
        (["same_code", "--backup=redis://:hunter2@127.0.0.1"], "path of a file"),
        (["same_code", "redis://:hunter2@127.0.0.1"], "too many arguments"),
        (["same_code", "--backup=a", "--store=b"], "either"),
    ],
)
async def test_it_exits_with_2_if_it_cannot_check(
    words: list[str], reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    result = await checked(*words)
    assert (result.exit_code, result.stdout, files_in(tmp_path)) == (2, "", {})
    assert reason in result.error
    assert "hunter2" not in result.error


async def test_it_names_a_class_whose_rows_another_cluster_is_using(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/shop.db"
    async with node_with_runs(store):
        [finding] = json.loads((await checked("same_code", "--json", RINGCAST_STORE=store)).stdout)["findings"]
        assert (finding["class"], finding["kind"]) == ("check.Shipment", "store")
        assert (await checked("same_code", RINGCAST_STORE=store, RINGCAST_STORE_SHARED="yes")).exit_code == 0


async def in_own_process(code: str, store: str) -> tuple[int | None, Any]:
    words = ["-m", "ringcast", "check", f"--node=tests.unit.runtime.check.test_command:{code}", f"--store={store}"]
    process = await asyncio.create_subprocess_exec(sys.executable, *words, "--json", stdout=asyncio.subprocess.PIPE)
    output, _ = await process.communicate()
    return process.returncode, json.loads(output)


async def test_it_creates_no_file_and_prints_only_its_document(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = f"sqlite:///{tmp_path}/shop.db"
    async with node_with_runs(store):
        pass
    home = tmp_path / "home"
    home.mkdir()
    for name in ("HOME", "XDG_DATA_HOME", "TMPDIR"):
        monkeypatch.setenv(name, str(home))
    monkeypatch.setenv("RINGCAST_DATA_DIR", str(home / "node"))
    exit_code, result = await in_own_process("noisy_code", store)
    assert (exit_code, result["checked"]["runs"], list(home.iterdir())) == (0, WAITING, [])


async def test_a_damaged_backup_is_never_reported_as_clean(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/shop.db"
    async with node_with_runs(store):
        pass
    backup = tmp_path / "backup"
    await invoke("store", "backup", backup, "--store", store)
    whole = backup.read_bytes()
    for damaged in (b"", whole[:100], whole[:-12], whole * 2, whole.replace(b"pack", b"puck"), b"\x1f\x8b" + whole):
        backup.write_bytes(damaged)
        result = await checked("same_code", "--backup", backup)
        assert (result.exit_code, result.stdout) == (2, "")
        assert result.error.startswith(str(backup))


async def execute(address: str, statement: str) -> None:
    connection = await pytest.importorskip("asyncpg").connect(address)
    await connection.execute(statement)
    await connection.close()


async def read_only_address(store: str) -> str:
    """Create a user who may only read a store, and return its address."""
    parts = urlsplit(store)
    if parts.scheme == "sqlite":
        return store
    if parts.scheme == "postgresql":
        await execute(store, "CREATE ROLE reader LOGIN PASSWORD 'x'")
        await execute(store, "GRANT USAGE ON SCHEMA ringcast TO reader")
        await execute(store, "GRANT SELECT ON ringcast_store, ringcast_state, ringcast_reply, ringcast_item TO reader")
        await execute(store, "ALTER ROLE reader SET default_transaction_read_only = on")
    else:
        redis: Any = pytest.importorskip("redis")
        with redis.Redis.from_url(store) as client:
            client.execute_command("ACL SETUSER", "reader", "on", ">x", "~ringcast:*", "+@read", "+@connection")
    return parts._replace(netloc=f"reader:x@{parts.hostname}:{parts.port}").geturl()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.thorough), "redis"])
async def test_a_reader_checks_a_store_that_a_node_keeps_writing(kind: str, tmp_path: Path) -> None:
    with contextlib.ExitStack() as servers:
        if kind == "postgresql":
            store = servers.enter_context(postgresql_server()).address
        elif kind == "redis":
            store = servers.enter_context(redis_server()).address
        else:
            store = f"sqlite:///{tmp_path}/shop.db"
        async with node_with_runs(store) as node:
            churning = [await start(node.ref(Shipment, key).churn) for key in range(5)]
            exit_code, result = await in_own_process("changed_code", await read_only_address(store))
            assert (exit_code, result["checked"]["runs"], result["unchecked"]) == (1, WAITING + 5, [])
            assert [(one["kind"], one["count"]) for one in result["findings"]] == [("blocked", WAITING)]
            assert [await run.status() for run in churning] == ["running"] * 5
            assert node.stats()["state_fenced"] == 0


@pytest.mark.slow
async def test_large_rows_of_redis_are_read_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.stores.redis.reader.ITEMS_AT_ONCE", 1)
    monkeypatch.setattr("ringcast.runtime.stores.redis.reader.BATCH", 2)
    with redis_server() as server:
        async with node_with_runs(server.address):
            pass
        result = json.loads((await checked("changed_code", "--store", server.address, "--json")).stdout)
    assert ([one["count"] for one in result["findings"]], result["unchecked"]) == ([WAITING], [])


@pytest.mark.slow
async def test_messages_from_sql_are_checked() -> None:
    with postgresql_server() as server:
        async with node_with_runs(server.address):
            pass
        for method in ("count", "gone"):
            await execute(server.address, f"SELECT ringcast_send('check.Shipment', 'a', '{method}', '{{}}')")
        result = json.loads((await checked("same_code", "--store", server.address, "--json")).stdout)
    assert result["checked"]["messages"] == 2
    assert ["no handler 'gone'" in one["cause"] for one in result["findings"]] == [True]

"""Every kind of store has a register that keeps one contract, and nodes find and follow each other by it."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from ringcast import Actor, DurableActor, Node, Seeds, StoreError
from ringcast.discovery.storage.cluster_row import Register
from ringcast.runtime.cli.store import _store_at
from ringcast.runtime.stores import Claim, Store, store_at
from ringcast.runtime.stores.registers import RowRegister
from ringcast.runtime.stores.transfer import transfer
from ringcast.system.machine import has_ended, process_name
from tests.postgresql_pair import said
from tests.servers import free_port, postgresql_server, redis_server
from tests.unit.runtime.stores.conftest import address, empty


class Exporter(Actor, name="registers.Exporter"):
    async def epoch(self) -> int:
        return self.context.epoch


class Till(DurableActor[int], name="registers.Till"):
    async def add(self) -> int:
        self.state += 1
        return self.state


def register_of(store: Any, cluster: str = "shop") -> Register:
    return store.cluster_register(cluster) if hasattr(store, "cluster_register") else RowRegister(store, cluster)


@pytest_asyncio.fixture
async def registers(store: Store) -> AsyncIterator[list[Register]]:
    made = [register_of(store) for _ in range(3)]
    yield made
    for register in made:
        await register.close()


def ignore(*_: object) -> None: ...


async def where(kind: str, request: pytest.FixtureRequest, folder: Path) -> str:
    found = address(kind, request, folder)
    await empty(found)
    return found


async def test_a_value_is_replaced_only_if_it_is_the_expected_one(registers: list[Register]) -> None:
    one, other, _ = registers
    assert await one.swap(None, None) == (False, None)
    assert await one.swap(b"none such", b"first") == (False, None)
    assert (await one.swap(None, b"a long first value"))[0]
    assert await other.swap(None, b"second") == (False, b"a long first value")
    assert (await other.swap(b"a long first value", b"second"))[0]
    assert await one.swap(b"a long first value", b"third") == (False, b"second")
    assert await one.swap(b"second", None) == (False, b"second")


async def test_at_most_one_of_several_swaps_of_a_value_succeeds(registers: list[Register]) -> None:
    value: bytes | None = None
    for round_ in range(10):
        news = [f"{round_} {number}".encode() for number in range(len(registers))]
        answers = await asyncio.gather(*(one.swap(value, new) for one, new in zip(registers, news, strict=True)))
        [value] = [new for new, (is_swapped, _) in zip(news, answers, strict=True) if is_swapped]
        assert await registers[0].swap(None, None) == (False, value)


async def test_each_cluster_has_its_own(store: Store, registers: list[Register]) -> None:
    await registers[0].swap(None, b"value")
    other = register_of(store, "sh'op \"*é")
    try:
        assert await other.swap(None, None) == (False, None)
        assert (await other.swap(None, b"other"))[0]
    finally:
        await other.close()


@pytest.mark.parametrize("scheme", ["postgresql", "redis"])
async def test_a_server_that_is_away_raises_a_store_error(scheme: str) -> None:
    register = register_of(store_at(f"{scheme}://127.0.0.1:{free_port()}/0"))
    with pytest.raises(StoreError, match=f"{scheme}://127.0.0.1"):
        await register.swap(None, b"value")
    await register.close()


async def test_a_connection_that_fails_after_its_caller_gave_up_troubles_nobody() -> None:
    loop, reported = asyncio.get_running_loop(), list[object]()
    loop.set_exception_handler(lambda _, context: reported.append(context))
    accepted: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    server = await asyncio.start_server(lambda _, writer: accepted.put_nowait(writer), "127.0.0.1", 0)
    register = register_of(store_at(f"postgresql://127.0.0.1:{server.sockets[0].getsockname()[1]}/0"))
    asking = asyncio.ensure_future(register.swap(None, None))
    silent = await accepted.get()
    asking.cancel()
    await asyncio.wait([asking])
    server.close()
    silent.close()
    with pytest.raises(StoreError):  # together with the first attempt
        await register.swap(None, None)
    await register.close()
    assert reported == []


@pytest.mark.slow
@pytest.mark.parametrize("run", [postgresql_server, redis_server])
async def test_a_restart_of_the_server_fails_a_request_and_no_more(run: Any) -> None:
    with run() as server:
        store = store_at(server.address)
        await store.open()
        await store.close()
        register = register_of(store)
        await register.swap(None, b"first")
        server.stop()
        with pytest.raises(StoreError):
            await register.swap(b"first", b"second")
        server.start()
        async with asyncio.timeout(30):
            while True:
                try:
                    assert (await register.swap(b"first", b"second"))[0]
                    break
                except StoreError:  # it accepts connections before it takes requests
                    await asyncio.sleep(0.05)
        await register.close()


async def test_a_full_redis_still_takes_beats() -> None:
    with redis_server(settings={"maxmemory": "1"}) as server:
        register = register_of(store_at(server.address))
        assert (await register.swap(None, b"first"))[0]
        assert (await register.swap(b"first", b"second"))[0]
        await register.close()


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "redis"])
async def test_a_copy_leaves_the_register_out_and_a_target_with_one_is_empty(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    found = await where(kind, request, tmp_path)
    store = store_at(found)
    await store.open()
    register = register_of(store)
    await register.swap(None, b"first")
    copied, _ = await transfer(_store_at(found), _store_at(f"sqlite:///{tmp_path / 'copy.db'}"), ignore)
    assert not any(copied.counts.values())
    async with aclosing(_store_at(found)) as source:
        await source.open()
        _ = [batch async for batch in source.read()]
        await register.swap(b"first", b"second")
        assert not await source.has_changed()
    other = store_at(f"sqlite:///{tmp_path / 'other.db'}")
    await other.open()
    await other.claim(Claim("row", "lineage", 1, "owner"))
    for one in (register, store, other):
        await one.close()
    copied, _ = await transfer(_store_at(other.name), _store_at(found), ignore)
    assert copied.counts["rows"] == 1


async def test_epochs_grow_across_restarts_on_the_default_store() -> None:
    epochs = list[int]()
    for _ in range(3):
        async with Node(discovery=[], hosts=[__name__]) as node:
            epochs.append(await node.ref(Exporter, "ledger").epoch())
    assert epochs == sorted(set(epochs))


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "redis"])
async def test_epochs_grow_from_one_lone_node_to_the_next(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    store, epochs = await where(kind, request, tmp_path), list[int]()
    for _ in range(3):
        async with Node(discovery=[], store=store, cluster="epochs") as node:
            epochs.append(await node.ref(Exporter, "ledger").epoch())
    assert epochs == sorted(set(epochs))


@pytest.mark.parametrize(("kind", "split_brain"), [("sqlite", "store"), ("postgresql", "majority"), ("redis", "store")])
async def test_nodes_find_each_other_by_the_store_alone(
    kind: str, split_brain: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    options: dict[str, Any] = {"store": await where(kind, request, tmp_path), "split_brain": split_brain}
    options |= {"cluster": "found", "discovery": [Seeds([f"127.0.0.1:{free_port()}"])]}
    async with Node(**options) as one, Node(**options) as two:
        await asyncio.gather(one.wait_for_members(2, 60), two.wait_for_members(2, 60))
        assert one.view.lineage == two.view.lineage


def test_the_end_of_a_process_is_known_only_in_its_own_container() -> None:
    code = "from ringcast.system.machine import process_name; print(process_name())"
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.strip()
    assert has_ended(ended) == (sys.platform == "linux")
    assert not any(map(has_ended, (process_name(), f"elsewhere{ended}", "", "a b c")))


@pytest.mark.slow
@pytest.mark.parametrize("split_brain", ["majority", "store"])
async def test_a_node_serves_with_one_connection_to_postgresql(split_brain: Any) -> None:
    with postgresql_server() as server:
        said(server, "CREATE ROLE single LOGIN CONNECTION LIMIT 1")
        said(server, "CREATE DATABASE single OWNER single")
        store, me = f"postgresql://single@127.0.0.1:{server.port}/single", f"127.0.0.1:{free_port()}"
        for total in (1, 2):
            node = Node(listen=me, discovery=[Seeds([me])], store=store, split_brain=split_brain)
            async with asyncio.timeout(60), node:
                assert await node.ref(Till, 0).add() == total


@pytest.mark.slow
async def test_the_clusters_row_gets_the_second_of_two_connections_to_postgresql() -> None:
    """The node's first queries must not take both, or the row would share them for as long as the node runs."""
    with postgresql_server() as server:
        said(server, "CREATE ROLE double LOGIN CONNECTION LIMIT 2")
        said(server, "CREATE DATABASE double OWNER double")
        store = f"postgresql://double@127.0.0.1:{server.port}/double"
        with capture_logs() as logs:
            async with asyncio.timeout(60), Node(discovery=[], store=store, split_brain="store") as node:
                assert await node.ref(Till, 0).add() == 1
    assert [line for line in logs if "no connection to spare" in line["event"]] == []

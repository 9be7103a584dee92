"""A store remembers the highest release that has used it, and one that is two behind refuses it."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import ConfigError, DurableActor, Node, NodeConfig, init_store
from ringcast.discovery import window
from ringcast.discovery.window import THIS_RELEASE
from ringcast.runtime.durable.access.release_mark import check_release, mark_release
from ringcast.runtime.stores.sqlite.transfer import SQLiteTransfer
from ringcast.runtime.stores.transfer import transfer
from ringcast.stores import Claim, Claimed, MemoryStore, Store, Write, Written
from tests.servers import postgresql_server, redis_server

SERVERS: dict[str, Any] = {"postgresql": postgresql_server, "redis": redis_server}
REFUSAL = rf"used by ringcast 0\.{THIS_RELEASE + 2}\b.*Run 0\.{THIS_RELEASE + 1} or later"


class Counter(DurableActor[int], name="release_mark.Counter"):
    async def add(self) -> int:
        self.state += 1
        return self.state


class OwnStore:
    """An application's store, with only the required methods."""

    name = "own"

    def __init__(self) -> None:
        self._rows = MemoryStore()
        self.open = self._rows.open
        self.reply = self._rows.reply
        self.due = self._rows.due
        self.prune = self._rows.prune
        self.close = self._rows.close

    async def claim(self, claim: Claim) -> Claimed | None:
        await asyncio.sleep(0)
        return await self._rows.claim(claim)

    async def write(self, write: Write) -> Written:
        await asyncio.sleep(0)
        return await self._rows.write(Write(*write))


async def run(store: str | Store, ahead: int = 0, *, is_idle: bool = False) -> int:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(window, "THIS_RELEASE", THIS_RELEASE + ahead)
        async with Node(discovery=[], hosts=[__name__], store=store, config=NodeConfig(task_slots=0)) as node:
            return 0 if is_idle else await node.ref(Counter, "a").add()


@pytest.fixture(params=["own", "sqlite", *(pytest.param(kind, marks=pytest.mark.slow) for kind in SERVERS)])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str | Store]:
    if request.param in SERVERS:
        with SERVERS[request.param]() as server:
            yield server.address
    else:
        yield OwnStore() if request.param == "own" else f"sqlite:///{tmp_path}/store"


async def test_a_rollback_goes_back_one_release(store: str | Store) -> None:
    assert [await run(store, ahead) for ahead in (0, 1, 0, 2, 1)] == [1, 2, 3, 4, 5]
    with pytest.raises(ConfigError, match=REFUSAL):
        await run(store)
    assert await run(store, 1) == 6


async def test_a_node_that_has_used_no_row_locks_nobody_out(tmp_path: Path) -> None:
    store = f"sqlite:///{tmp_path}/store"
    await run(store, 2, is_idle=True)
    assert await run(store) == 1


async def test_a_copy_has_the_mark_and_is_not_initialized(tmp_path: Path) -> None:
    await run(f"sqlite:///{tmp_path}/store", 2)
    await transfer(SQLiteTransfer(tmp_path / "store"), SQLiteTransfer(tmp_path / "copy"), lambda *_: None)
    with pytest.raises(ConfigError, match=REFUSAL):
        await run(f"sqlite:///{tmp_path}/copy")
    with pytest.raises(ConfigError, match=REFUSAL):
        init_store(f"sqlite:///{tmp_path}/copy")


async def test_many_nodes_may_mark_a_store_at_once() -> None:
    store = OwnStore()
    await store.open()
    assert await check_release(store)
    await asyncio.gather(*(mark_release(store, f"node-{number}") for number in range(8)))
    assert not await check_release(store)

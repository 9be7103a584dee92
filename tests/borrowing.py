"""Lets tests borrow a store without a network address, and lend one without a file."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Generator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from ringcast import Node, Seeds
from ringcast.runtime.durable.access.borrowing.borrowed_store import BorrowedStore
from ringcast.runtime.node.options import Options
from ringcast.runtime.stores import MemoryStore
from tests.unit.runtime.places import WAIT_LIMIT, new_cluster


def borrowing_on_loopback() -> AbstractContextManager[object]:
    """Treat a node on the loopback like one on a network, which has no default store."""
    return mock.patch.object(Options, "is_local", False)


@contextmanager
def simulated_lending() -> Generator[None]:
    """Let a simulated node lend the store in memory that it was given. SQLite's thread cannot run in virtual time."""

    def is_in_memory(store: object) -> bool:
        return isinstance(store, MemoryStore)

    async def has_json(store: MemoryStore, prefix: str) -> bool:
        return False

    with (
        borrowing_on_loopback(),
        mock.patch("ringcast.runtime.node.options.can_lend", is_in_memory),
        mock.patch.object(MemoryStore, "has_json", has_json, create=True),
    ):
        yield


@asynccontextmanager
async def hub_and_worker(folder: Path, **options: Any) -> AsyncIterator[tuple[Node, Node]]:
    """Run two real nodes, of which only the first has a store."""
    options |= {"cluster": new_cluster()}
    of_hub: dict[str, Any] = {**options, "hosts": []}
    with borrowing_on_loopback():
        async with (
            Node(store=f"sqlite:///{folder / 'lab.db'}", discovery=[], **of_hub) as hub,
            Node(discovery=[Seeds([hub.address])], bootstrap="join", **options) as worker,
        ):
            await asyncio.gather(hub.wait_for_members(2, WAIT_LIMIT), worker.wait_for_members(2, WAIT_LIMIT))
            yield hub, worker


@asynccontextmanager
async def borrowed_store(folder: Path, **options: Any) -> AsyncIterator[BorrowedStore]:
    """Yield an empty, open store, whose requests cross a real connection to a SQLite file."""
    async with hub_and_worker(folder, hosts=[], **options) as (_, worker):
        store = worker._parts.store.borrowed
        assert store is not None
        await store.open()
        yield store

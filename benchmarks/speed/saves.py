"""Durable asks beside bare SQL statements that write as many bytes, as durably, to a table of three columns.

The rows named "floor" run no ringcast code. They show what asyncio and the encoding of the states add to the statement.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import itertools
import os
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import ringcast
from benchmarks.chaos.saves import Coins
from benchmarks.comparison import Comparison
from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node
from ringcast.runtime.stores import Claim, Outcome, Write

msgpack: Any = importlib.import_module("msgpack")

PAYLOAD = b"x" * 100
SERIAL = 100
"""Asks in one measurement. It is short, because a disk's speed changes from second to second."""

_UPSERT = "INSERT INTO bare {} ON CONFLICT (id) DO UPDATE SET ver = bare.ver + 1, payload = excluded.payload"

Work = Callable[[], Awaitable[object]]
Bulk = Callable[[list[str], list[bytes]], Awaitable[object]]


class Wallet(DurableActor[Coins], name="speed.Wallet"):
    async def add(self, n: int) -> int:
        self.state.n += n
        return self.state.n


async def _seconds(warm_ups: int, rounds: int, *works: Work) -> list[float]:
    """Return the median duration of each work. They take turns."""
    taken: list[list[float]] = [[] for _ in works]
    for _ in range(warm_ups + rounds):
        for work, times in zip(works, taken, strict=True):
            began = time.perf_counter()
            await work()
            times.append(time.perf_counter() - began)
    return [statistics.median(times[warm_ups:]) for times in taken]


async def _floor(states: dict[str, Coins], bulk: Bulk) -> None:
    """Let a task change and encode each state, and wait for one bulk statement."""
    loop, pack = asyncio.get_running_loop(), msgpack.Packer().pack
    payloads: list[bytes] = []
    saves: list[asyncio.Future[None]] = []

    async def add(state: Coins) -> None:
        state.n += 1
        payloads.append(pack(vars(state)))
        saves.append(saved := loop.create_future())
        await saved

    calls = asyncio.gather(*map(add, states.values()))
    await asyncio.sleep(0)
    await bulk(list(states), payloads)
    for saved in saves:
        saved.set_result(None)
    await calls


async def _compare(kind: str, store: str, serial: Work, bulk: Bulk, rounds: int, scale: float) -> list[Comparison]:
    count = int(10_000 * scale)
    states = {f'["speed.Wallet",{key}]': Coins() for key in range(count)}
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        wallets = [node.ref(Wallet, key) for key in range(count)]

        async def ask() -> None:
            for _ in range(SERIAL):
                await wallets[0].add(1)

        async def write() -> None:
            for _ in range(SERIAL):
                written = await rows.write(Write("alone", next(versions), os.urandom(16), 1, PAYLOAD, None))
                assert written.outcome is Outcome.COMMITTED

        await ask()  # opens the store
        rows = node._parts.store.item_store()
        claimed = await rows.claim(Claim("alone", "speed", 1, node.id))
        assert claimed is not None
        versions = itertools.count(claimed.ver)
        turns = max(int(12 * scale), 1)  # the warm-up lets both logs reach their full size
        timed = await _seconds(turns, turns * rounds, ask, serial, write)
        one, statement, written = (each / SERIAL * 1e6 for each in timed)
        taken = await _seconds(
            1,
            2 * rounds,
            lambda: asyncio.gather(*(wallet.add(1) for wallet in wallets)),
            lambda: bulk(list(states), [PAYLOAD] * count),
            lambda: _floor(states, bulk),
        )
    ours, bare, floor = (count / seconds for seconds in taken)
    return [
        Comparison(f"{kind}: durable ask", "µs", one, "the bare statement", statement, at_most=1.15),
        Comparison(f"{kind}: of that, the store's fenced write", "µs", written, "the bare statement", statement),
        Comparison(f"{kind}: {count:,} actors save at once", "/s", ours, "one transaction", bare, at_least=0.8),
        Comparison(f"{kind}: floor, {count:,} bare tasks", "/s", floor, "one transaction", bare),
    ]


async def _sqlite(folder: str, rounds: int, scale: float) -> list[Comparison]:
    statement = _UPSERT.format("VALUES (?, 1, ?)")
    with contextlib.closing(sqlite3.connect(f"{folder}/bare.db", isolation_level=None)) as connection:
        connection.executescript(
            """PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;
            CREATE TABLE bare (id TEXT PRIMARY KEY, ver INTEGER, payload BLOB) WITHOUT ROWID"""
        )

        async def serial() -> None:
            for _ in range(SERIAL):
                connection.execute(statement, ("one", PAYLOAD))

        async def bulk(ids: list[str], payloads: list[bytes]) -> None:
            connection.execute("BEGIN")
            connection.executemany(statement, zip(ids, payloads, strict=True))
            connection.execute("COMMIT")

        return await _compare("SQLite", f"sqlite:///{folder}/state.db", serial, bulk, rounds, scale)


async def _postgresql(address: str, rounds: int, scale: float) -> list[Comparison]:
    connection = await importlib.import_module("asyncpg").connect(address)
    one, many = (
        _UPSERT.format("VALUES ($1, 1, $2)"),
        _UPSERT.format("SELECT unnest($1::text[]), 1, unnest($2::bytea[])"),
    )

    async def serial() -> None:
        for _ in range(SERIAL):
            await connection.execute(one, "one", PAYLOAD)

    async def bulk(ids: list[str], payloads: list[bytes]) -> None:
        await connection.execute(many, ids, payloads)

    try:
        await connection.execute("CREATE TABLE bare (id TEXT PRIMARY KEY, ver BIGINT, payload BYTEA)")
        return await _compare("PostgreSQL", address, serial, bulk, rounds, scale)
    finally:
        await connection.close()


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "error")
    with tempfile.TemporaryDirectory() as folder:
        yield from ringcast.run(_sqlite(folder, rounds, scale))
    with postgresql_server() as server:
        yield from ringcast.run(_postgresql(server.address, rounds, scale))

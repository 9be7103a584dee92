"""Measures durable asks against a bare SQL statement, and the memory of idle durable actors.

The statement is an `INSERT … ON CONFLICT` of a state of the same size, on a separate file with the same pragmas. It
alternates with the actors, and the result is the median of the rounds' ratios.
"""

from __future__ import annotations

import asyncio
import gc
import sqlite3
import statistics
import tempfile
import time
import tracemalloc
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from pathlib import Path

from ringcast import DurableActor, Node

from .figures import Figure

__all__ = ["Purse", "passivated", "saves"]

IN_FLIGHT = 256
SAVES = 500
"""The number of sequential asks in a round, and of bare statements."""
WARM_UP = 1500
PARTS = 5
"""How often asks and bare statements alternate in a round."""


@dataclass
class Coins:
    """The state of a `Purse`."""

    n: int = 0
    note: str = "x" * 80


class Purse(DurableActor[Coins], name="chaos.Purse", idle_after=0.2):
    """A durable actor whose state changes with each ask."""

    async def add(self, n: int) -> int:
        self.state.n += n
        return self.state.n


_TABLE = "CREATE TABLE bare (id TEXT PRIMARY KEY, ver INTEGER, payload BLOB) WITHOUT ROWID"
_BARE = """INSERT INTO bare VALUES (?, 1, ?)
    ON CONFLICT (id) DO UPDATE SET ver = ver + 1, payload = excluded.payload"""


def _connect(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None)
    for statement in ("PRAGMA journal_mode = WAL", "PRAGMA synchronous = FULL", _TABLE):
        connection.execute(statement)
    return connection


def _bare(connection: sqlite3.Connection, times: int) -> float:
    """Return the seconds that a bare statement takes."""
    began = time.perf_counter()
    for _ in range(times):
        connection.execute(_BARE, ("one", b"x" * 100))
    return (time.perf_counter() - began) / times


async def saves(rounds: int) -> AsyncGenerator[Figure]:
    """Ask durable actors on SQLite, one at a time and 256 at once."""
    alone: list[float] = []
    together: list[float] = []
    with tempfile.TemporaryDirectory() as folder:
        async with Node(discovery=[], cluster=f"saves-{id(alone)}", store=f"sqlite:///{folder}/state.db") as node:
            one = node.ref(Purse, "one")
            many = [node.ref(Purse, number) for number in range(IN_FLIGHT)]

            async def ask(ref: Purse, times: int) -> None:
                for _ in range(times):
                    await ref.add(1)

            connection = _connect(Path(folder) / "bare.db")
            # Warm up until both WALs stop growing: extending a file costs more than overwriting it.
            await asyncio.gather(ask(one, WARM_UP), *(ask(ref, 1) for ref in many))
            _bare(connection, WARM_UP)
            for _ in range(rounds):
                bare, ours = 0.0, 0.0
                for _ in range(PARTS):  # alternate, because the disk's speed varies from second to second
                    bare += _bare(connection, SAVES // PARTS) / PARTS
                    began = time.perf_counter()
                    await ask(one, SAVES // PARTS)
                    ours += (time.perf_counter() - began) / SAVES
                alone.append(ours / bare)
                began = time.perf_counter()
                await asyncio.gather(*(ask(ref, 20) for ref in many))
                together.append(bare * IN_FLIGHT * 20 / (time.perf_counter() - began))
            connection.close()
    ratio, times = statistics.median(alone), statistics.median(together)
    yield Figure(
        "durable ask on SQLite, one actor, one at a time",
        f"{ratio:.2f} times the bare statement ({min(alone):.2f} to {max(alone):.2f})",
    )
    yield Figure(
        f"  {IN_FLIGHT} in flight over as many actors",
        f"{times:.1f} times the bare rate ({min(together):.1f} to {max(together):.1f})",
    )


async def passivated(count: int) -> AsyncGenerator[Figure]:
    """Call many durable actors once, and let them go idle."""
    each, reads = await left_by(count)
    what = f"{count:,} durable actors, touched once and idle: memory of each"
    yield Figure(what, f"{each:.0f} bytes", "<= 300", each <= 300)
    yield Figure("  claims for one of them that is called again", f"{reads}", "1", reads == 1)


async def left_by(count: int) -> tuple[float, float]:
    """Return the bytes retained for each idle actor, and the number of claims that a reactivation takes."""
    with tempfile.TemporaryDirectory() as folder:
        async with Node(discovery=[], cluster=f"idle-{id(folder)}", store=f"sqlite:///{folder}/state.db") as node:
            tracemalloc.start()  # before the node's fixed allocations, such as its runners
            before = await _traced_after(node, range(1000))
            each = (await _traced_after(node, range(1000, 1000 + count)) - before) / count
            tracemalloc.stop()
            claims = node.stats()["state_claims"]
            await node.ref(Purse, 1000).add(1)
            return each, node.stats()["state_claims"] - claims


async def _traced_after(node: Node, keys: range) -> int:
    """Call actors, 500 at once, and return the allocated bytes after they are deactivated."""
    for first in range(0, len(keys), 500):
        await _touch(node, keys[first : first + 500])
    while len(node._router.routes):  # noqa: ASYNC110  they are forgotten after half a minute
        await asyncio.sleep(0.1)
    await asyncio.sleep(1)  # when `stop` returns, the runners of the last actors may still hold their turns
    gc.collect()
    return tracemalloc.get_traced_memory()[0]


async def _touch(node: Node, keys: range) -> None:
    await asyncio.gather(*(node.ref(Purse, key).add(1) for key in keys))
    for key in keys:
        await node.stop(node.ref(Purse, key))

"""Measures an SQL view on PostgreSQL: what it adds to a save, and a report against a table with a jsonb column.

    python -m benchmarks.sql_views [--actors 100000] [--items 1000000] [--note-bytes 0]

The rows for the report are inserted in bulk, as saves would leave them. Each ratio is the median of interleaved pairs.
"""

from __future__ import annotations

import argparse
import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from statistics import median
from time import perf_counter
from typing import Any, cast

import asyncpg

from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, NodeConfig

_asyncpg = cast("Any", asyncpg)

_REPORT = "SELECT sum((state->>'cents')::int) FROM {} WHERE state->>'status' = 'open'"
_STATES = """INSERT INTO ringcast_item (id, key, value)
    SELECT '["bench.Ticket",' || n || ']', '^json', convert_to(n || chr(10) ||
    '{"status":"' || (ARRAY['open', 'closed', 'waiting'])[n % 3 + 1] || '","assignee":"agent ' || n % 50 ||
    '","cents":' || n % 1000 || ',"tags":["printer","urgent"],"subject":"' || md5(n::text) || '","note":"' ||
    (SELECT coalesce(string_agg(md5(n || ' ' || part), ''), '') FROM generate_series(1, $2::int / 32) AS part) ||
    '"}', 'UTF8') FROM generate_series(1, $1::int) AS n"""
_ITEMS = """INSERT INTO ringcast_item (id, key, value)
    SELECT '["bench.Ticket",' || n % $2::int + 1 || ']', 'l000000000000:' || n,
    convert_to(repeat(md5(n::text), 3), 'UTF8') FROM generate_series(1, $1::int) AS n"""


@dataclass
class Case:
    """A state of 2 KB."""

    status: str = "open"
    cents: int = 0
    lines: list[str] = field(default_factory=lambda: [os.urandom(24).hex() for _ in range(40)])


class Bare(DurableActor[Case], name="bench.BareTicket"):
    """A ticket without a view."""

    async def charge(self) -> None:
        """Change the state."""
        self.state.cents += 1


class Ticket(Bare, name="bench.Ticket", sql_view="tickets"):
    """A ticket with a view."""


async def compare(
    what: str, one: Callable[[], Awaitable[object]], other: Callable[[], Awaitable[object]], pairs: int
) -> None:
    """Print the ratio of the first operation's time to the second's."""
    times: list[tuple[float, float]] = []
    for _ in range(pairs):
        began = perf_counter()
        await one()
        between = perf_counter()
        await other()
        times.append((between - began, perf_counter() - between))
    first, second = (median(pair[at] for pair in times) * 1000 for at in (0, 1))
    print(f"{what}: {median(a / b for a, b in times):.2f} x ({first:.2f} ms against {second:.2f} ms)", flush=True)


async def measure(address: str, actors: int, items: int, note_bytes: int) -> None:
    """Print each ratio."""
    async with Node(discovery=[], store=address, config=NodeConfig(task_slots=0)) as node:
        await compare("a save of 2 KB", node.ref(Ticket, 0).charge, node.ref(Bare, 0).charge, 1000)
    sql = await _asyncpg.connect(address)
    await sql.execute(_STATES, actors, note_bytes)
    await sql.execute("CREATE TABLE plain AS SELECT * FROM tickets")
    for count in (0, items):
        await sql.execute(_ITEMS, count, actors)
        await sql.execute(
            "CLUSTER ringcast_item USING ringcast_item_pkey"
        )  # the worst case: states lie among the items
        await sql.execute("VACUUM ANALYZE")
        what = f"a filter and a sum over {actors:,} states, beside {count:,} items"
        await compare(what, lambda: sql.fetch(_REPORT.format("tickets")), lambda: sql.fetch(_REPORT.format("plain")), 9)
    await sql.close()


def main() -> None:
    """Start a server, and measure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--actors", type=int, default=100_000)
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--note-bytes", type=int, default=0, help="Bytes that each state has beyond its 140.")
    options = parser.parse_args()
    with postgresql_server() as server:
        asyncio.run(measure(server.address, options.actors, options.items, options.note_bytes))


if __name__ == "__main__":
    main()

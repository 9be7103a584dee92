"""Measures an SQL view on PostgreSQL: what it adds to a save, and a report against a table with a jsonb column.

    python -m benchmarks.sql_views [--actors 100000] [--items 1000000] [--note-bytes 0]

The rows for the report are inserted in bulk, as saves would leave them. Times are medians of interleaved pairs.
"""

import argparse
import asyncio
import os
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

import asyncpg

from benchmarks.harness.comparison import Comparison, compare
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


async def measure(address: str, actors: int, items: int, note_bytes: int) -> list[Comparison]:
    """Print and return each comparison."""
    async with Node(discovery=[], store=address, config=NodeConfig(task_slots=0)) as node:
        viewed = node.ref(Ticket, 0).charge
        results = [await compare("Saving a flat 2 KB state with a view", viewed, "no view", node.ref(Bare, 0).charge)]
    sql = await _asyncpg.connect(address)
    await sql.execute(_STATES, actors, note_bytes)
    await sql.execute("CREATE TABLE plain AS SELECT * FROM tickets")
    for count in (0, items):
        await sql.execute(_ITEMS, count, actors)
        await sql.execute(
            "CLUSTER ringcast_item USING ringcast_item_pkey"
        )  # the worst case: states lie among the items
        await sql.execute("VACUUM ANALYZE")
        title = f"Filtering and summing a view of {actors:,} states" + (
            f", among {count:,} list items" if count else ""
        )
        view, table = (partial(sql.fetch, _REPORT.format(name)) for name in ("tickets", "plain"))
        results.append(await compare(title, view, "a `jsonb` column", table, 9))
    await sql.close()
    return results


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

"""Measures a page of 50 pending approvals on PostgreSQL, among many runs and among a thousand.

    python -m benchmarks.approvals [--runs 100000]

A thousand real runs wait for an approval. For the larger store, their rows, items and index entries are copied in bulk.
The figure is the median ratio of pairs that take turns. The goal is at most 1.5.
"""

from __future__ import annotations

import argparse
import asyncio
import os
from statistics import median
from time import perf_counter
from typing import Any, cast

import asyncpg

from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, NodeConfig, handler, run, start

_asyncpg = cast("Any", asyncpg)

CONFIG = NodeConfig(ask_timeout=600, task_slots=0)
REAL = 1000
PAGE = 50
PAIRS = 60


class Claim(DurableActor[int], name="bench.Claim"):
    """Waits for a person."""

    @handler(resumable=True)
    async def settle(self) -> None:
        """Ask for one approval."""
        await self.context.approval("refund", {"cents": 950})


async def _fill(node: Node) -> None:
    """Start the real runs, and return when all are saved as waiting."""
    for first in range(0, REAL, 100):
        await asyncio.gather(*(start(node.ref(Claim, key).settle) for key in range(first, first + 100)))
    while len([one async for one in node.runs(Claim, "waiting")]) < REAL:  # noqa: ASYNC110
        await asyncio.sleep(1)


async def _multiply(address: str, count: int) -> None:
    """Copy the runs to further actors, until there are `count`. The copies' entries sort behind the real ones."""
    copies = f"generate_series(1, {count // REAL - 1}) AS n"

    def renamed(row: str) -> str:
        return f"""format('["bench.Claim",%s]', ({row}::jsonb ->> 1)::int + n * {REAL})"""

    connection = await _asyncpg.connect(address)
    # An entry's key begins with a time. The note of an approval has that key too, so only the real entries are listed.
    await connection.execute(
        f"""INSERT INTO ringcast_state SELECT (jsonb_populate_record(one, jsonb_build_object('id', name))).*
        FROM ringcast_state AS one, {copies}, LATERAL {renamed("id")} AS name WHERE id LIKE '["bench.Claim",%';
        INSERT INTO ringcast_item (id, key, value) SELECT {renamed("id")}, key, value
        FROM ringcast_item, {copies} WHERE id LIKE '["bench.Claim",%';
        INSERT INTO ringcast_item (id, key, value)
        SELECT id, overlay(key placing 'ff' || lpad(to_hex(n), 4, '0') from 3 for 6),
            convert_to({renamed("convert_from(value, 'UTF8')")}, 'UTF8')
        FROM ringcast_item, {copies} WHERE id LIKE '["ringcast:Index"%';
        ANALYZE"""
    )
    assert await connection.fetchval("SELECT count(*) FROM ringcast_item WHERE key LIKE '!a%'") == count
    await connection.close()


async def _page(node: Node) -> float:
    began = perf_counter()
    assert len([one async for one in node.approvals(Claim, limit=PAGE)]) == PAGE
    return perf_counter() - began


async def measure(few: str, many: str, count: int) -> str:
    """Return how a page among `count` runs compares with one among a thousand, given the addresses of two stores."""
    async with (
        Node(cluster="few", discovery=[], store=few, config=CONFIG) as small,
        Node(cluster="many", discovery=[], store=many, config=CONFIG) as large,
    ):
        await asyncio.gather(_fill(small), _fill(large))
        await _multiply(many, count)
        pairs = [(await _page(large), await _page(small)) for _ in range(PAIRS + 1)][1:]
    among_many, among_few = (median(column) * 1e3 for column in zip(*pairs, strict=True))
    return f"{median(a / b for a, b in pairs):.2f} x ({among_many:.1f} ms against {among_few:.1f} ms)"


def main() -> None:
    """Run the benchmark on two servers of its own."""
    parser = argparse.ArgumentParser(description="A page of pending approvals among many runs.")
    parser.add_argument("--runs", type=int, default=100_000, help="a multiple of 1,000")
    count = parser.parse_args().runs
    os.environ.setdefault("RINGCAST_LOG", "error")
    with postgresql_server() as few, postgresql_server() as many:
        ratio = run(measure(few.address, many.address, count))
    print(f"A page of {PAGE} approvals among {count:,} runs, against one among {REAL:,}: {ratio}")


if __name__ == "__main__":
    main()

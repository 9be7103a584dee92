"""Split a PostgreSQL query among workers by ranges of its key, and count the words of a text column.

    pip install asyncpg
    DATABASE_URL=postgresql://… python examples/postgresql_tasks.py

It reads ``reviews (id bigint primary key, body text)``. Expect the three most frequent words with their counts.

Each node has DATABASE_URL in its own environment; tasks carry only a range and the name of a snapshot. Through that
snapshot all of them see the table at one moment, even if it is being written to or a task runs again.
"""
# pyright: basic

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import asyncpg

import ringcast


@contextlib.asynccontextmanager
async def transaction() -> AsyncIterator[Any]:
    connection = await asyncpg.connect(os.environ["DATABASE_URL"])
    try:
        async with connection.transaction(isolation="repeatable_read", readonly=True):
            yield connection
    finally:
        await connection.close()


def count_words(snapshot: str, ids: range) -> Counter[str]:
    """A plain function, so that it computes in a worker process. An ``async def`` would run on a node's loop."""

    async def count() -> Counter[str]:
        words = Counter[str]()
        async with transaction() as db:
            await db.execute(f"set transaction snapshot '{snapshot}'")  # takes no parameter; PostgreSQL made the name
            query = "select body from reviews where id between $1 and $2 and body is not null"
            async for row in db.cursor(query, ids[0], ids[-1], prefetch=5000):
                words.update(row["body"].lower().split())
        return words

    return asyncio.run(count())


async def main() -> None:
    words = Counter[str]()
    async with ringcast.Node() as node, transaction() as db:  # the snapshot lasts as long as this transaction
        snapshot, first, last = await db.fetchrow("select pg_export_snapshot(), min(id), max(id) from reviews")
        if first is not None:
            step = (last - first) // (4 * node.executor().slots) + 1  # several parts for each slot even out the work
            parts = (range(start, min(start + step, last + 1)) for start in range(first, last + 1, step))
            async for counted in node.map(partial(count_words, snapshot), parts):
                words.update(counted)
    for word, count in words.most_common(3):
        print(word, count)


if __name__ == "__main__":
    ringcast.run(main())

"""One `Refunds` for each chat. It keeps their sum, and writes each refund to the application's own table."""

import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from ringcast import DurableActor, provided

TABLE = """
SELECT pg_advisory_xact_lock(1);  -- several workers may start at once
CREATE TABLE IF NOT EXISTS refunds (id bigserial PRIMARY KEY, chat text NOT NULL, cents bigint NOT NULL);
"""


@dataclass
class Database:
    pool: Any = None  # of asyncpg; None unless the node's store is PostgreSQL


async def open_database() -> AsyncIterator[Database]:
    """Provide a pool for the database that also has the node's store."""
    address = os.environ.get("RINGCAST_STORE", "")
    if not address.startswith("postgres"):
        yield Database()
        return
    import asyncpg

    driver: Any = asyncpg
    async with driver.create_pool(address, min_size=1) as pool:
        await pool.execute(TABLE)
        yield Database(pool)


class Refunds(DurableActor[int], name="assistant.Refunds"):
    database = provided(Database)

    async def pay(self, cents: int) -> int:
        """Book a refund, and return the sum of all. The row, the sum and this reply are one commit."""
        if self.database.pool is not None:
            connection: Any = await self.context.transaction(self.database.pool)
            await connection.execute("INSERT INTO refunds (chat, cents) VALUES ($1, $2)", self.context.key, cents)
        self.state += cents
        return self.state

    async def total(self) -> int:
        """Return the sum. This is not `read_only`, so that it waits for a payment that is under way."""
        return self.state

"""The statement that a user would write instead: ``with_sql DATABASE KEYS``."""

import itertools
import sys

import uvloop

from benchmarks.calls.pool import open_pool
from benchmarks.calls.worker import serve

from .loads import Additions, additions

UPDATE = "UPDATE account SET total = total + 1 WHERE key = $1 RETURNING total"
UPSERT = "INSERT INTO account AS a VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET total = a.total + 1 RETURNING total"


async def main(database: str, keys: int) -> None:
    async def total(key: str) -> int:
        return int(await pool.fetchval("SELECT total FROM account WHERE key = $1", key))

    async def add_under_lock(key: str) -> int:
        """Let the application decide on the new value, as a handler does."""
        async with pool.acquire() as connection, connection.transaction():
            added = int(await connection.fetchval("SELECT total FROM account WHERE key = $1 FOR UPDATE", key)) + 1
            await connection.execute("UPDATE account SET total = $2 WHERE key = $1", key, added)
        return added

    pool = await open_pool(database)
    await pool.execute("CREATE TABLE account (key text PRIMARY KEY, total bigint NOT NULL)")
    await pool.execute("INSERT INTO account SELECT 'k' || n, 0 FROM generate_series(0, $1) AS n", keys)
    await pool.execute("INSERT INTO account VALUES ('hot', 0), ('locked', 0); ANALYZE account")
    loads = additions(lambda key: pool.fetchval(UPDATE, key), total, keys, is_warm=False)
    loads["new"] = additions(lambda key: pool.fetchval(UPSERT, key), total, keys)["new"]
    loads["locked"] = Additions(add_under_lock, total, itertools.repeat("locked"))
    await serve(loads)


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], int(sys.argv[2])))

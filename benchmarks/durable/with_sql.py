"""The statement that a user would write instead: ``with_sql DATABASE KEYS``."""

import sys

import uvloop

from benchmarks.calls.pool import open_pool
from benchmarks.calls.worker import serve

from .loads import additions

UPDATE = "UPDATE account SET total = total + 1 WHERE key = $1 RETURNING total"
UPSERT = "INSERT INTO account AS a VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET total = a.total + 1 RETURNING total"


async def main(database: str, keys: int) -> None:
    async def total(key: str) -> int:
        return int(await pool.fetchval("SELECT total FROM account WHERE key = $1", key))

    pool = await open_pool(database)
    await pool.execute("CREATE TABLE account (key text PRIMARY KEY, total bigint NOT NULL)")
    await pool.execute("INSERT INTO account SELECT 'k' || n, 0 FROM generate_series(0, $1) AS n", keys)
    await pool.execute("INSERT INTO account VALUES ('hot', 0); ANALYZE account")
    loads = additions(lambda key: pool.fetchval(UPDATE, key), total, keys, is_warm=False)
    await serve(loads | {"new": additions(lambda key: pool.fetchval(UPSERT, key), total, keys)["new"]})


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], int(sys.argv[2])))

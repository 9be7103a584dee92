"""DBOS's side: ``with_dbos DATABASE KEYS``. It runs in DBOS's environment.

An addition is a workflow of one transaction. That is quicker than a durable object, whose calls need a queue to run one
at a time.
"""

import asyncio
import sys

import uvloop
from dbos import DBOS, SQLAlchemyDatasource
from sqlalchemy import text

from benchmarks.calls.worker import serve

from . import loads

ADD = "INSERT INTO account AS a VALUES (:key, 1) ON CONFLICT (key) DO UPDATE SET total = a.total + 1 RETURNING total"
READ = "SELECT total FROM account WHERE key = :key"


async def main(database, keys):
    DBOS(config={"name": "benchmarks", "system_database_url": database, "log_level": "ERROR", "enable_otlp": False})
    source = SQLAlchemyDatasource.create(database)
    step = DBOS.step()(loads.step)

    @source.transaction(isolation_level="READ COMMITTED")
    def execute(statement, **values):
        result = source.sql_session().execute(text(statement), values)
        return result.scalar() if result.returns_rows else None

    @DBOS.workflow()
    def add(key):
        return execute(ADD, key=key)

    @DBOS.workflow()
    async def process(name):
        return sum([await step(number) for number in range(loads.STEPS)])

    DBOS.launch()
    await asyncio.to_thread(execute, "CREATE TABLE account (key text PRIMARY KEY, total bigint NOT NULL)")
    additions = loads.additions(
        lambda key: asyncio.to_thread(add, key),
        lambda key: asyncio.to_thread(execute, READ, key=key),
        keys,
        is_warm=False,
    )
    await serve(additions | loads.processes(process))


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], int(sys.argv[2])))

"""A DBOS queue that is polled every 10 ms. Its limit is for one worker, which spares it the locks of a global one.

A burst is enqueued in one transaction.
"""

import os

import sqlalchemy
import uvloop
from dbos import DBOS, DBOSClient

from .burst import AT_ONCE, Burst

OPTIONS = {"queue_name": "jobs", "workflow_name": "work"}


async def main():
    burst = Burst()
    await burst.open()
    DBOS(config={"name": "jobs", "system_database_url": burst.database, "log_level": "ERROR", "enable_otlp": False})

    @DBOS.step()
    async def insert(number):
        await burst.job(number)

    @DBOS.workflow(name="work")
    async def work(number):
        await insert(number)

    DBOS.launch()
    client = DBOSClient(system_database_url=burst.database)
    connection = sqlalchemy.create_engine(burst.database.replace("postgresql:", "postgresql+psycopg:")).connect()

    async def enqueue(numbers):
        with connection.begin():
            for number in numbers:
                client.enqueue_in_transaction(connection, OPTIONS, number)

    await burst.time_inserts(lambda number: enqueue([number]))
    await DBOS.register_queue_async("jobs", worker_concurrency=AT_ONCE, polling_interval_sec=0.01)
    await burst.time_bursts(enqueue)
    os._exit(0)


if __name__ == "__main__":
    uvloop.run(main())

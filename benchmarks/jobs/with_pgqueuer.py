"""A PgQueuer worker on asyncpg. A burst is enqueued in one statement.

A semaphore limits the jobs, which is faster than PgQueuer's own limit in the database, and lets it fetch ahead.
"""

import asyncio
import os

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Queries, QueueManager

from .burst import AT_ONCE, Burst

BATCH_SIZE = 4 * AT_ONCE
"""As many jobs as Celery prefetches. The default is 10."""


async def main():
    burst = Burst()
    await burst.open()
    producer = Queries(AsyncpgDriver(await asyncpg.connect(burst.database)))
    await producer.install()
    manager = QueueManager(Queries(AsyncpgDriver(await asyncpg.connect(burst.database))))
    slots = asyncio.Semaphore(AT_ONCE)

    @manager.entrypoint("work")
    async def work(job):
        async with slots:
            await burst.job(int(job.payload))

    async def enqueue_all(numbers):
        await producer.enqueue(["work"] * len(numbers), [b"%d" % number for number in numbers], [0] * len(numbers))
        await burst.pool.execute("ANALYZE pgqueuer")  # so that the worker's query is planned for a backlog

    await burst.time_inserts(lambda number: producer.enqueue("work", b"%d" % number))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(manager.run(batch_size=BATCH_SIZE))
        await burst.time_bursts(enqueue_all)
        os._exit(0)


if __name__ == "__main__":
    uvloop.run(main())

"""A PgQueuer worker on asyncpg. A burst is enqueued in one statement.

A semaphore limits the jobs, which is faster than PgQueuer's own limit in the database, and lets it fetch ahead.

The variant ``pgqueuer-shared`` has the guarantees of ringcast's jobs instead: each job is inserted by itself within the
application's transaction, and the limit is kept in the database, for all workers together.
"""

import asyncio
import os
import sys

import asyncpg
import uvloop
from pgqueuer import AsyncpgDriver, Queries, QueueManager

from .burst import AT_ONCE, Burst

BATCH_SIZE = 4 * AT_ONCE
"""As many jobs as Celery prefetches. The default is 10."""

SHARED_BATCH_SIZE = AT_ONCE // 2
"""With the limit in the database, a batch must be smaller than that limit to keep the slots busy."""


async def main():
    burst = Burst()
    await burst.open()
    is_shared = sys.argv[3] == "pgqueuer-shared"
    connection = await asyncpg.connect(burst.database)
    producer = Queries(AsyncpgDriver(connection))
    await producer.install()
    manager = QueueManager(Queries(AsyncpgDriver(await asyncpg.connect(burst.database))))
    slots = asyncio.Semaphore(AT_ONCE)

    @manager.entrypoint("work", concurrency_limit=AT_ONCE if is_shared else 0)
    async def work(job):
        async with slots:
            await burst.job(int(job.payload))

    async def enqueue_all(numbers):
        if is_shared:
            async with connection.transaction():
                for number in numbers:
                    await producer.enqueue("work", b"%d" % number)
        else:
            await producer.enqueue(["work"] * len(numbers), [b"%d" % number for number in numbers], [0] * len(numbers))
        await burst.pool.execute("ANALYZE pgqueuer")  # so that the worker's query is planned for a backlog

    await burst.time_inserts(lambda number: producer.enqueue("work", b"%d" % number))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(manager.run(batch_size=SHARED_BATCH_SIZE if is_shared else BATCH_SIZE))
        await burst.time_bursts(enqueue_all)
        os._exit(0)


if __name__ == "__main__":
    uvloop.run(main())

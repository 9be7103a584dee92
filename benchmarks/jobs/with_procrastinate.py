"""A Procrastinate worker with async tasks and a connection for each slot. A burst is deferred in one batch."""

import asyncio
import logging
import os

import uvloop
from procrastinate import App, PsycopgConnector

from .burst import AT_ONCE, Burst


async def main():
    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    burst = Burst()
    await burst.open()
    # The pool grows with the worker. Until then, the single inserts reuse one connection, as in the other systems.
    app = App(connector=PsycopgConnector(conninfo=burst.database, min_size=1, max_size=AT_ONCE + 1))

    @app.task(name="work")
    async def work(number):
        await burst.job(number)

    async def defer_all(numbers):
        await work.batch_defer_async(*({"number": number} for number in numbers))
        await burst.pool.execute("ANALYZE procrastinate_jobs")  # so that the worker's query is planned for a backlog

    async with app.open_async(), asyncio.TaskGroup() as tasks:
        await app.schema_manager.apply_schema_async()
        await burst.time_inserts(lambda number: work.defer_async(number=number))
        worker = app.run_worker_async(concurrency=AT_ONCE, fetch_job_polling_interval=0.01, listen_notify=False)
        tasks.create_task(worker)
        await burst.time_bursts(defer_all)
        os._exit(0)


if __name__ == "__main__":
    uvloop.run(main())

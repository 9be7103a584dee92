"""A Procrastinate worker with async tasks and a connection for each slot. The jobs are deferred in one batch."""

import asyncio
import logging

import uvloop
from procrastinate import App, PsycopgConnector

from .load import AT_ONCE, JobLoad


async def main():
    logging.getLogger("procrastinate").setLevel(logging.ERROR)
    load = JobLoad()
    await load.open()
    app = App(connector=PsycopgConnector(conninfo=load.database, min_size=AT_ONCE + 1, max_size=AT_ONCE + 1))

    @app.task(name="work")
    async def work(number):
        await load.job(number)

    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        load.begin_timing()
        await work.batch_defer_async(*({"number": number} for number in range(load.jobs)))
        load.end_timing("enqueued", load.jobs)
        worker = app.run_worker_async(concurrency=AT_ONCE, fetch_job_polling_interval=0.01, listen_notify=False)
        await asyncio.gather(worker, load.drain())


if __name__ == "__main__":
    uvloop.run(main())

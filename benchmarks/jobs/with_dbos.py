"""A DBOS queue that is polled every 10 ms. Its limit is for one worker, which spares it the locks of a global one."""

import uvloop
from dbos import DBOS

from .load import AT_ONCE, JobLoad


async def main():
    load = JobLoad()
    await load.open()
    DBOS(config={"name": "jobs", "system_database_url": load.database, "log_level": "ERROR", "enable_otlp": False})

    @DBOS.step()
    async def insert(number):
        await load.job(number)

    @DBOS.workflow()
    async def work(number):
        await insert(number)

    DBOS.launch()
    queue = await DBOS.register_queue_async("jobs", worker_concurrency=AT_ONCE, polling_interval_sec=0.01)
    load.begin_timing()
    for number in range(load.jobs):
        await queue.enqueue_async(work, number)
    load.end_timing("enqueued", load.jobs)
    await load.drain()


if __name__ == "__main__":
    uvloop.run(main())

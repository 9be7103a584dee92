"""Celery on Redis with hiredis, and a worker process for each slot. It stores no results, and sends no events.

With ``acks_late``, a job survives the crash of its worker, as in the other systems. Redis writes nothing to disk.
"""

import os
import subprocess
import sys

import uvloop
from celery import Celery

from .burst import AT_ONCE, Burst
from .plain_job import insert_row

WORKER = f"-q -A {__spec__.name} worker -c {AT_ONCE} --without-gossip --without-mingle --without-heartbeat"

app = Celery("jobs", broker=os.environ["BENCHMARK_BROKER"])
app.conf.update(task_acks_late=True, task_ignore_result=True)
work = app.task(name="work")(insert_row)


async def publish(numbers):
    with app.producer_or_acquire() as producer:
        for number in numbers:
            work.apply_async((number,), producer=producer)


async def main():
    burst = Burst()
    await burst.open()
    await burst.time_inserts(lambda number: publish([number]))
    with subprocess.Popen([sys.executable, "-m", "celery", *WORKER.split()], stdout=sys.stderr) as worker:  # noqa: ASYNC220
        try:
            await burst.time_bursts(publish)
        finally:
            worker.terminate()


if __name__ == "__main__":
    uvloop.run(main())

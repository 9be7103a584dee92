"""Celery's prefork workers on Redis, which prefetch one job and acknowledge it late. No result is stored."""

import asyncio
import os
import sys

from celery import Celery, signals

from .driver import drive, note, sleep

app = Celery("fleet", broker=os.environ["BENCHMARK_BROKER"])
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1, task_ignore_result=True)
work = app.task(name="work")(sleep)
signals.worker_ready.connect(lambda **_: note("ready", os.getpid()), weak=False)


def worker_arguments(number, processes):
    options = f"-n w{number} -c {processes} --without-gossip --without-mingle --without-heartbeat"
    return f"-m celery -q -A {__spec__.name} worker {options}".split()


async def enqueue(number, seconds, urgency):
    work.apply_async((number, seconds, urgency), priority=0 if urgency else 6)


if __name__ == "__main__":
    asyncio.run(drive(sys.argv[1], worker_arguments, enqueue))

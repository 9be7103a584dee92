"""Functions with ``@job``: delays, failed attempts, and jobs that enqueue jobs."""

from __future__ import annotations

import asyncio
import time
from random import Random

from ringcast import Backoff, Node, current_job, job

from ..record import FunctionJob, record
from .actors import call_id, carry_id
from .jobs import REPAIRED_WITHIN
from .operations import attempt


@job(name="swarm.convert", concurrency=4, tries=3, backoff=Backoff(0.2))
def convert(id: int, failures: int, seconds: float) -> None:
    running = current_job()
    assert running is not None
    record.function_jobs[id].carried.append(call_id.get())
    running.enqueue(report, id, running.attempt)
    time.sleep(seconds)
    if running.attempt <= failures:
        raise ValueError("planned")


@job(name="swarm.spread", concurrency=None, tries=3, backoff=Backoff(0.2))
def spread(id: int, failures: int) -> None:
    convert(id, failures, 0.4)


@job(name="swarm.report")
async def report(id: int, by_attempt: int) -> None:
    running = current_job()
    assert running is not None
    record.function_jobs[id].carried.append(call_id.get())
    record.function_jobs[id].follow_ups[running.id] = by_attempt
    record.worked()


@job(name="swarm.brief", concurrency=4)
async def brief(id: int, seconds: float) -> None:
    """Succeed at once, and so need no actor. It is its own follow-up, of which there must be one."""
    await asyncio.sleep(seconds)
    await report(id, 1)


@job(name="swarm.quick", concurrency=None)
def quick(id: int) -> None:
    """Succeed at once in a worker process, and so pass the slot on. Like `brief`, it is its own follow-up."""
    running = current_job()
    assert running is not None
    record.function_jobs[id].carried.append(call_id.get())
    time.sleep(0.02)
    record.function_jobs[id].follow_ups[running.id] = running.attempt


def _planned(failures: int, delay: float) -> FunctionJob:
    planned = FunctionJob(failures=failures, delay=delay)
    record.function_jobs[planned.id] = planned
    carry_id(planned)
    return planned


async def enqueue(node: Node, rng: Random) -> None:
    if rng.random() < 0.5:
        planned = _planned(failures=0, delay=0)
        with attempt(planned):
            await node.enqueue(brief, planned.id, rng.choice([0, 0.3]))
        return
    planned = _planned(failures=rng.choice([0, 0, 1, 2]), delay=rng.choice([0, 2]))
    with attempt(planned):
        await node.enqueue(convert.using(delay=planned.delay), planned.id, planned.failures, rng.choice([0, 0.3]))


async def enqueue_burst(node: Node, rng: Random) -> None:
    """Enqueue enough jobs that the ring gives some of them to a busy worker."""
    for _ in range(3):
        planned = _planned(failures=rng.choice([0, 0, 0, 1]), delay=0)
        with attempt(planned):
            await node.enqueue(spread, planned.id, planned.failures)


async def enqueue_backlog(node: Node, rng: Random) -> None:
    """Enqueue more jobs at once than there are processes, so that the later ones start early."""

    async def enqueue_one() -> None:
        planned = _planned(failures=0, delay=0)
        with attempt(planned):
            await node.enqueue(quick, planned.id)

    await asyncio.gather(*(enqueue_one() for _ in range(rng.choice([12, 24]))))


async def wait_for_jobs() -> None:
    for _ in range(REPAIRED_WITHIN):
        if any(planned.is_owed for planned in record.function_jobs.values()):
            await asyncio.sleep(1)

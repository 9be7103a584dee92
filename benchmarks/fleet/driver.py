"""Starts the workers of one load, enqueues its jobs, and prints its figure. Workers report through a shared file."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

from .loads import LOADS, QUICK, FleetLoad

Enqueue = Callable[[int, float, int], Awaitable[object]]


def note(event: str, number: int) -> None:
    with Path(os.environ["BENCHMARK_LOG"]).open("a") as log:
        log.write(f"{event} {number} {time.time()}\n")


def sleep(number: int, seconds: float, urgency: int) -> None:
    """Be the job. Its queue reads `urgency`."""
    time.sleep(seconds)
    note("end", number)


async def _wait_for(event: str, numbers: Iterable[int]) -> dict[int, float]:
    """Return the Unix time of an event for each number."""
    wanted = set(numbers)
    while True:
        await asyncio.sleep(0.25)
        rows = map(str.split, Path(os.environ["BENCHMARK_LOG"]).read_text().splitlines())  # noqa: ASYNC240
        times = {int(number): float(at) for noted, number, at in rows if noted == event and int(number) in wanted}
        if len(times) == len(wanted):
            return times


async def _play(load: FleetLoad, enqueue: Enqueue) -> float:
    warm_up = range(-4 * sum(load.workers), 0)  # These jobs start all processes.
    await asyncio.gather(*(enqueue(number, 0.5, 0) for number in warm_up))
    await _wait_for("end", warm_up)

    began = time.time()
    pending: list[asyncio.Future[object]] = []
    for number, job in enumerate(load.jobs):
        await asyncio.sleep(max(began + job.at - time.time(), 0))
        pending.append(asyncio.ensure_future(enqueue(number, job.seconds, job.urgency)))
    await asyncio.gather(*pending)
    ends = await _wait_for("end", load.timed or range(len(load.jobs)))
    return load.figure({number: at - began for number, at in ends.items()})


async def drive(name: str, worker_arguments: Callable[[int, int], list[str]], enqueue: Enqueue) -> None:
    """Run a load. `worker_arguments` returns Python's arguments for a worker's number and its processes."""
    load = QUICK if name == "quick" else LOADS[name]
    commands = [[sys.executable, *worker_arguments(*worker)] for worker in enumerate(load.workers)]
    workers = [subprocess.Popen(command, stdout=sys.stderr, process_group=0) for command in commands]  # noqa: ASYNC220
    try:
        async with asyncio.timeout(180):
            await _wait_for("ready", (worker.pid for worker in workers))
            print(await _play(load, enqueue), flush=True)
    finally:
        for worker in workers:
            os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()

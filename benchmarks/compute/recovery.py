"""Tasks and pools in real time: how long work pauses when a node is killed, and how evenly a pool is used."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator
from itertools import pairwise

import psutil

import ringcast
from ringcast import CallError, NodeConfig, props

from ._comparison import Comparison
from ._members import Members, Probe, cluster

ACTORS = 4


def _task(number: int) -> int:
    time.sleep(0.02)
    return number


def _is_alive(process: psutil.Process) -> bool:
    try:
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False


async def _kill_and_wait(members: Members, victim: str) -> float:
    """Return the seconds from SIGKILL until the node's fork server and worker have ended too."""
    children = psutil.Process(members.processes[victim].pid).children(recursive=True)
    assert len(children) == 2, children
    began = time.monotonic()
    await members.kill(victim)
    while any(map(_is_alive, children)):  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    return time.monotonic() - began


async def _tasks(count: int) -> list[Comparison]:
    async with asyncio.timeout(60), cluster(1, config=NodeConfig(task_slots=1)) as members:
        ((victim, process),) = members.processes.items()
        for on in (ringcast.Local(), ringcast.Labels(pid=str(process.pid))):
            await members.node.tasks(on=on).submit(_task, 0)
        results = members.node.map(_task, range(count))  # in order, so a lost task holds up the reader
        arrived = [(await anext(results), time.monotonic()) for _ in range(count // 3)]
        killing = asyncio.create_task(_kill_and_wait(members, victim))
        arrived += [(number, time.monotonic()) async for number in results]
        ended = await killing
    numbers, times = zip(*arrived, strict=True)
    assert numbers == tuple(range(count)), "each result arrives once"
    pause = max(after - before for before, after in pairwise(times))
    return [
        Comparison(f"{count} tasks, one of two nodes killed: longest pause", "s", pause, at_most=2),
        Comparison("until the killed node's processes have ended", "s", ended, at_most=2),
    ]


async def _longest_idle(pool: Probe, count: int) -> float:
    runs = await asyncio.gather(*(pool.work(0.001 if number % 4 else 0.05) for number in range(count)))
    starts, idle = [began for _, _, began, _ in runs], 0.0
    for actor in map(str, range(ACTORS)):
        own = sorted((began, ended) for key, _, began, ended in runs if key == actor)
        spans = [(0.0, min(starts)), *own, (max(starts), 0.0)]
        idle = max(idle, *(after[0] - before[1] for before, after in pairwise(spans)))
    return idle


async def _pool(count: int) -> list[Comparison]:
    failures: list[CallError] = []
    recovered: set[str] = set()
    killed = float("inf")

    async def call() -> None:
        while len(recovered) < ACTORS:
            try:
                key, pid, began, _ = await pool.work(0.01)
            except CallError as error:
                failures.append(error)
            else:
                if began > killed and pid != process.pid:
                    recovered.add(key)

    async with asyncio.timeout(60), cluster(2, hosts=[]) as members:
        pool = await members.node.pool(props(Probe), size=ACTORS)
        victim, process = next(iter(members.processes.items()))
        runs = await asyncio.gather(*(pool.work(0.05) for _ in range(ACTORS)))
        assert [pid for _, pid, _, _ in runs].count(process.pid) == ACTORS // 2
        idle = await _longest_idle(pool, count)
        load = asyncio.gather(*(call() for _ in range(2 * ACTORS)))
        await asyncio.sleep(0.1)
        killed = time.monotonic()
        await asyncio.gather(members.kill(victim), load)
        seconds = time.monotonic() - killed
    return [
        Comparison(f"pool, {count} uneven calls: longest idle time of an actor", "ms", idle * 1000, at_most=50),
        Comparison("half of a pool killed, 2 calls under way there", "failed", len(failures), at_most=ACTORS // 2),
        Comparison("until all of its actors answer again", "s", seconds, at_most=1),
    ]


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    """Yield the worst result of all rounds for each row."""
    os.environ.setdefault("RINGCAST_LOG", "error")
    for scenario, count in ((_tasks, 300), (_pool, 400)):
        taken = [ringcast.run(scenario(max(int(count * scale), 12))) for _ in range(rounds)]
        yield from (max(rows, key=lambda row: row.ours) for rows in zip(*taken, strict=True))

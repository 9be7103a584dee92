"""Tasks on the nodes' workers and event loops, one at a time and in maps."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

from ringcast import Node, task

from ..record import Computation, record
from .operations import attempt


@task
def compute(id: int) -> int:
    record.computations[id].runs.append(record.now)
    return id


@task
async def wait(id: int) -> int:
    computation = record.computations[id]
    computation.runs.append(record.now)
    await asyncio.sleep(computation.seconds)
    record.worked()
    return id


FUNCTIONS: list[Any] = [compute, wait]

PRIORITIES = [0, 0, -1, 1, 2]


async def submit(node: Node, rng: Random) -> None:
    one = _planned(rng, retries=rng.choice([0, 3]))
    with attempt(one):
        tasks = node.tasks(retries=one.retries, priority=rng.choice(PRIORITIES))
        one.result = await tasks.submit(rng.choice(FUNCTIONS), one.id)


async def spread(node: Node, rng: Random) -> None:
    many = [_planned(rng, retries=3) for _ in range(rng.choice([3, 30]))]
    with attempt(many[0]):
        tasks = node.tasks(priority=rng.choice(PRIORITIES))
        results = await tasks.map(rng.choice(FUNCTIONS), [one.id for one in many])
        for one, result in zip(many, results, strict=True):
            one.outcome, one.result = "ok", result


def _planned(rng: Random, retries: int) -> Computation:
    one = Computation(seconds=rng.choice([0, 0.01, 0.3]), retries=retries)
    record.computations[one.id] = one
    return one

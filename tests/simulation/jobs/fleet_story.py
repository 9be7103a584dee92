"""One generated history of plain functions on unequal workers, with a fault in the middle of each burst.

The promise: a job ends the same wherever it runs. In detail:

* No job is lost, or runs beside itself, and no limit is exceeded.
* Only failures use up attempts. Unless a node is lost or the store fails, no attempt is made twice.
* A job that was cancelled or erased does not begin again.
* In the end all processes are free, and the reports count exactly the failed jobs.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from ringcast import Backoff, Concurrency, NodeConfig, current_job, job
from ringcast.runtime.activation.cell import Cell
from ringcast.runtime.reports.run_queues import run_queues_in
from ringcast.testing import Cluster, Quality, cluster, run
from tests.job_probes import JobProbe

from .function_story import _until_answered
from .operating import counts, reports_of

BURSTS = 5
TRIES = 2
LIMIT = 5
PER_GROUP = 3
GENTLE_FAULTS = ("none", "join", "leave", "reset", "block")
HARSH_FAULTS = ("kill", "partition", "store")


@dataclass
class FleetPlan:
    """The model of one job. `attempts` has the number of each attempt that has begun."""

    function: Any
    group: int
    seconds: float
    failures: int
    id: str = ""
    attempts: list[int] = field(default_factory=list[int])
    ended_by: str = ""


def _attempt(number: int) -> None:
    running = current_job()
    assert running is not None
    story = stories[-1]
    plan = story.plans[number]
    plan.attempts.append(running.attempt)
    if plan.ended_by:
        story.violations.append(f"{plan} has begun again")
    time.sleep(plan.seconds)
    if running.attempt <= plan.failures:
        raise ValueError("planned")


@job(name="fleet.everywhere", concurrency=None, tries=TRIES, backoff=Backoff(0.1))
def everywhere(number: int, group: int) -> None:
    _attempt(number)


@job(
    name="fleet.limited",
    concurrency=Concurrency(LIMIT, group_by="group", per_group=PER_GROUP),
    tries=TRIES,
    backoff=Backoff(3),
)
def limited(number: int, group: int) -> None:
    _attempt(number)


class FleetStory:
    def __init__(self, c: Cluster, seed: int) -> None:
        self.c = c
        self.rng = Random(seed)
        self.plans: list[FleetPlan] = []
        self.violations: list[str] = []
        self._is_harsh = self.rng.random() < 0.6
        self._processes = 0

    def check_attempt(self, cell: Cell, others: list[Cell]) -> None:
        ids = [one.key for one in (cell, *others) if one.actor_class.name == cell.actor_class.name]
        groups = Counter(plan.group for plan in self.plans if plan.id in ids)
        if cell.actor_class.name == limited.name:
            is_over_limit = len(ids) > LIMIT or max(groups.values(), default=0) > PER_GROUP
        else:
            is_over_limit = len(ids) > self._processes
        if is_over_limit or len(set(ids)) < len(ids):
            self.violations.append(f"at {self.c.now}, {cell.name} begins among {ids}")

    async def play(self) -> None:
        c = self.c
        for processes in (1, 1, 4):
            await self._add_worker(processes)
        await c.settled()
        delay = self.rng.choice([0.0005, 0.005, 0.02])
        c.sim.network.quality = Quality(delay, delay / 2)
        await c.degrade_store(delay=0.005)
        for _ in range(BURSTS):
            function = self.rng.choice([everywhere, limited])
            await asyncio.gather(self._fault(), *(self._submit(function) for _ in range(10)))
        await self._check_ends()
        assert not self.violations, self.violations

    async def _add_worker(self, processes: int) -> None:
        self._processes += processes
        await self.c.add(config=NodeConfig(job_workers=processes))

    async def _submit(self, function: Any) -> None:
        c = self.c
        rng = self.rng
        plan = FleetPlan(function, rng.randrange(2), rng.choice([0.01, 0.3, 0.3, 2]), rng.choice([0, 0, 0, 1, TRIES]))
        number = len(self.plans)
        self.plans.append(plan)
        keyed = function.using(idempotency_key=str(number))
        plan.id = (await _until_answered(partial(c.enqueue, keyed, number, plan.group))).id
        await asyncio.sleep(rng.uniform(0, 0.5))
        match rng.choice(["", "", "", "status", "cancel", "erase"]):
            case "status":
                await _until_answered(lambda: c.job_handle(function, plan.id).status())
            case "cancel":
                await _until_answered(lambda: c.job_handle(function, plan.id).cancel())
                plan.ended_by = "cancel"
            case "erase":
                await _until_answered(lambda: c.erase(c.ref(function.actor_class, plan.id)))
                plan.ended_by = "erase"
            case _:
                pass

    async def _fault(self) -> None:
        c = self.c
        rng = self.rng
        fault = rng.choice(GENTLE_FAULTS + 2 * HARSH_FAULTS if self._is_harsh else GENTLE_FAULTS)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                while not any(node.node._host.job_attempts for node in c.running):  # noqa: ASYNC110
                    await asyncio.sleep(0.002)
        await asyncio.sleep(rng.choice([0, rng.uniform(0, 0.05)]))
        node, *others = rng.sample(c.running, len(c.running))
        match fault:
            case "join":
                await self._add_worker(rng.choice([1, 3]))
            case "kill" | "leave":
                await (c.kill(node) if fault == "kill" else c.leave(node))
                await c.start(node)
            case "reset":
                for other in others:
                    await c.reset(node, other)
            case "block":
                await c.block(node, rng.choice([0.5, 2, 8]))
            case "partition":
                await c.partition([node], others)
                await asyncio.sleep(rng.choice([1, 15]))
                await c.heal()
            case "store":
                await c.cut_store(node)
                await asyncio.sleep(rng.choice([1, 8]))
                await c.heal_store()
            case _:
                pass
        await c.settled()

    async def _check_ends(self) -> None:
        c = self.c
        expected = [plan for plan in self.plans if not plan.ended_by]

        def last_attempt(plan: FleetPlan) -> int:
            return min(plan.failures + 1, TRIES)

        def is_at_rest() -> bool:
            lines = [node.node._parts.workers.job_line for node in c.running]
            return counts(c) == (0, 0) and sum(line.free for line in lines) == self._processes

        # No handle is asked until here, because that would wake a job which the cluster has forgotten.
        await c.until(lambda: all(last_attempt(plan) in plan.attempts for plan in expected), 180, "all attempts")
        await c.until(is_at_rest, 180, "free slots and processes")
        await asyncio.sleep(6)
        queues = run_queues_in(await reports_of(c))

        statuses = [await c.job_handle(plan.function, plan.id).status() for plan in self.plans]
        for plan, status in zip(self.plans, statuses, strict=True):
            if plan.ended_by == "erase":
                assert status is None, (status, plan)
            elif not (plan.ended_by and status == "cancelled"):
                assert status == ("done" if plan.failures < TRIES else "failed"), (status, plan)
                attempts = sorted(set(plan.attempts)) if self._is_harsh else plan.attempts
                assert attempts == list(range(1, last_attempt(plan) + 1)), plan
        assert sum(queue.get("failed", 0) for queue in queues) == statuses.count("failed")
        assert not any(queue.get("retrying") for queue in queues)


stories: list[FleetStory] = []


def play(seed: int) -> None:
    probe = JobProbe(lambda: stories[0].c, lambda cell, others: stories[0].check_attempt(cell, others))

    async def main() -> None:
        async with cluster(0, hosts=[__name__]) as c:
            stories[:] = [FleetStory(c, seed)]
            await stories[0].play()

    try:
        with probe.watching():
            run(main, seed)
    finally:
        stories.clear()
    assert not probe.overlaps, probe.overlaps

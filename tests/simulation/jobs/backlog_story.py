"""One generated history of backlogs of brief jobs with ``concurrency=None``, with a fault amid each.

* No job is lost, or runs beside itself, and no more run than there are processes.
* Only a lost node or a failing store repeats a job, and then only a few.
* A job that was cancelled does not begin, and a paused queue gives no slot.
* In the end the queue counts no job and stores no entry.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from dataclasses import dataclass
from random import Random

from ringcast import Backoff, Concurrency, NodeConfig, current_job, job
from ringcast.runtime.activation.cell import Cell
from ringcast.testing import Cluster, Quality, cluster, run
from tests.fake_tables import FakeTables
from tests.job_probes import JobProbe

from .function_story import _until_answered
from .operating import counts, queue_node, set_paused, stored_entries

BACKLOGS = 4
JOBS_PER_BACKLOG = 60
PROCESSES = 2
"""Those of each worker."""
GENTLE_FAULTS = ("pause", "join", "leave", "reset", "slow store")
HARSH_FAULTS = ("kill", "kill", "partition", "cut store", "refusals", "lost answers")
SHORTEST_JOB = 0.02
HELD_PER_PROCESS = 3
"""A node holds the job that runs, one that it has taken ahead, and one whose result is being saved."""


@dataclass
class BacklogPlan:
    """The model of one job. `first_attempts` counts how often its first attempt has begun."""

    seconds: float
    fails_once: bool
    id: str = ""
    first_attempts: int = 0
    has_succeeded: bool = False
    is_cancelled: bool = False


@job(name="backlog.brief", concurrency=Concurrency(None, priority="rank"), tries=2, backoff=Backoff(0.1))
def brief(number: int, rank: int) -> None:
    running = current_job()
    assert running is not None
    story = stories[-1]
    plan = story.plans[number]
    plan.first_attempts += running.attempt == 1
    if plan.is_cancelled:
        story.violations.append(f"{plan} has begun after its cancellation")
    time.sleep(plan.seconds)
    if plan.fails_once and running.attempt == 1:
        raise ValueError("planned")
    plan.has_succeeded = True


class BacklogStory:
    def __init__(self, c: Cluster, seed: int) -> None:
        self.c = c
        self.rng = Random(seed)
        self.plans: list[BacklogPlan] = []
        self.violations: list[str] = []
        self._is_harsh = self.rng.random() < 0.7
        self._store_delay = self.rng.choice([0.001, 0.005])
        self._attempts = 0

    def check_attempt(self, cell: Cell, others: list[Cell]) -> None:
        self._attempts += 1
        ids = [one.key for one in (cell, *others)]
        if len(ids) > PROCESSES * len(self.c.nodes) or len(set(ids)) < len(ids):
            self.violations.append(f"at {self.c.now}, {cell.name} begins among {ids}")

    async def play(self) -> None:
        c = self.c
        delay = self.rng.choice([0.0005, 0.005])
        c.sim.network.quality = Quality(delay, delay / 2)
        await c.degrade_store(delay=self._store_delay)
        for _ in range(BACKLOGS):
            plans = await self._submit()
            await self._wait_for_starts()
            fault = self.rng.choice(GENTLE_FAULTS + 2 * HARSH_FAULTS if self._is_harsh else GENTLE_FAULTS)
            await asyncio.gather(self._cause(fault), self._cancel(self.rng.choice(plans)))
            await self._check_ends(plans, fault)
        assert not self.violations, self.violations

    async def _submit(self) -> list[BacklogPlan]:
        """Send or enqueue a backlog, and return its jobs."""
        c = self.c
        rng = self.rng
        first = len(self.plans)
        durations = [SHORTEST_JOB, 0.03, 0.04] * 10 + [0.3, 1.5]
        self.plans += [BacklogPlan(rng.choice(durations), rng.random() < 0.05) for _ in range(JOBS_PER_BACKLOG)]
        ranks = {number: rng.choice([0] * 9 + [1]) for number in range(first, len(self.plans))}

        async def enqueue(number: int) -> None:
            keyed = brief.using(idempotency_key=str(number))
            self.plans[number].id = (await _until_answered(lambda: c.enqueue(keyed, number, ranks[number]))).id

        if rng.random() < 0.5:
            await asyncio.gather(*map(enqueue, ranks))
        else:
            session = FakeTables[int]()()
            for number, rank in ranks.items():
                self.plans[number].id = await c.send(session, brief, number, rank)
            await session.commit()
        return self.plans[first:]

    async def _wait_for_starts(self) -> None:
        wanted = self._attempts + self.rng.randrange(1, 25)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(3):
                while self._attempts < wanted:  # noqa: ASYNC110
                    await asyncio.sleep(0.003)

    async def _cancel(self, plan: BacklogPlan) -> None:
        await _until_answered(lambda: self.c.job_handle(brief, plan.id).cancel())
        plan.is_cancelled = True

    async def _cause(self, fault: str) -> None:
        """Cause a fault, usually on the queue's node, and heal it."""
        c = self.c
        rng = self.rng
        node = queue_node(c, brief) if rng.random() < 0.7 else rng.choice(c.running)
        others = [other for other in c.running if other is not node]
        match fault:
            case "pause":
                await self._pause()
            case "join":
                await c.add()
            case "kill" | "leave":
                await (c.kill(node) if fault == "kill" else c.leave(node))
                await c.start(node)
            case "reset":
                for other in others:
                    await c.reset(node, other)
            case "partition":
                await c.partition([node], others)
                await asyncio.sleep(rng.choice([1, 15]))
                await c.heal()
            case "cut store":
                await c.cut_store(node)
            case "slow store":
                await c.degrade_store(delay=0.2)
            case "refusals":
                await c.degrade_store(refuses=0.7)
            case _:
                await c.degrade_store(unanswered=0.5)
        if fault in ("cut store", "slow store", "refusals", "lost answers"):
            await asyncio.sleep(2)
            await c.heal_store()
            await c.degrade_store(delay=self._store_delay)
        await c.settled()

    async def _pause(self) -> None:
        """Check that only the jobs which the pause reports as running can still begin."""
        summary = await set_paused(self.c, brief, is_paused=True)
        attempts_before = self._attempts
        await asyncio.sleep(2)
        assert self._attempts - attempts_before <= summary.running <= HELD_PER_PROCESS * PROCESSES * len(self.c.running)
        await set_paused(self.c, brief, is_paused=False)

    async def _check_ends(self, plans: list[BacklogPlan], fault: str) -> None:
        c = self.c
        expected = [plan for plan in plans if not plan.is_cancelled]
        # No handle is asked until here, because that would wake a job which the cluster has forgotten.
        await c.until(lambda: all(plan.has_succeeded for plan in expected), 180, f"all jobs after {fault!r}")
        await c.until(lambda: counts(c) == (0, 0) and not stored_entries(c), 180, f"an empty queue after {fault!r}")

        statuses = Counter([await _until_answered(c.job_handle(brief, plan.id).status) for plan in expected])
        assert statuses == {"done": len(expected)}, (fault, statuses)
        repeats = sum(plan.first_attempts - 1 for plan in expected)
        allowed = HELD_PER_PROCESS * PROCESSES if fault in HARSH_FAULTS else 0
        assert repeats <= allowed, f"{fault!r} has repeated {repeats} jobs"


stories: list[BacklogStory] = []


def play(seed: int) -> None:
    probe = JobProbe(lambda: stories[0].c, lambda cell, others: stories[0].check_attempt(cell, others))

    async def main() -> None:
        async with cluster(3, hosts=[__name__], config=NodeConfig(job_workers=PROCESSES)) as c:
            stories[:] = [BacklogStory(c, seed)]
            await stories[0].play()

    try:
        with probe.watching():
            run(main, seed)
    finally:
        stories.clear()
    assert not probe.overlaps, probe.overlaps

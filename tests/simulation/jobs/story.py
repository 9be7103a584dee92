"""One generated history of a queue.

The promise: whatever fails, exactly those runs start that the model starts. So no limit is passed, no slot leaks and no
group starves. Jobs end only when they are told to. After each operation, which a fault may strike at any point, the
story waits until the cluster agrees with the model. The swarm covers operations that overlap.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from ringcast import CallError, Concurrency, DurableActor, RunHandle, StoreError, handler, start, using
from ringcast.runtime.simulation.checks.store import RowChecker
from ringcast.testing import Cluster, ProcessGone, cluster, run

from .model import ModelJob, QueueModel
from .operating import counts, deploy, retry, stored_entries

OPERATIONS = 26
REPAIRED_WITHIN = 60.0
SHARED_ACTOR = -1

started: set[int] = set()
"""The numbers of the jobs whose code has run, since they were last queued."""


class PlannedError(Exception):
    pass


class Worker(DurableActor[dict[int, str]], name="jobs.Worker", idle_after=5):
    """Its state says how each of its jobs is to end."""

    @handler(resumable=True, concurrency=1)
    async def work(self, number: int, group: str, priority: int, rounds: int = 0) -> None:
        started.add(number)
        if rounds:
            await self.context.continue_as_new(number, group, priority, rounds - 1)
        await self.context.until(lambda: number in self.state, name="verdict")
        await self.context.step("judge", self._judge, number, tries=1)
        await self.context.until(lambda: self.state[number] == "finish", name="finish")

    async def decide(self, number: int, verdict: str) -> None:
        self.state[number] = verdict

    def _judge(self, number: int) -> None:
        if self.state[number] == "fail":
            raise PlannedError(number)


@dataclass
class Expected:
    """The model, with the jobs that have failed now or ever, and the numbers of those that may have run."""

    queue: QueueModel
    failed: list[ModelJob] = field(default_factory=list[ModelJob])
    retried: set[ModelJob] = field(default_factory=set[ModelJob])
    started: set[int] = field(default_factory=set[int])


class Story:
    def __init__(self, c: Cluster, seed: int) -> None:
        self.c = c
        self.rng = Random(seed)
        self.expected = Expected(QueueModel(self.rng.randint(1, 4), self.rng.choice([None, 1, 2])))
        self.history: list[str] = []
        self._last_number = 0
        self._backup: Any = None

    @property
    def model(self) -> QueueModel:
        return self.expected.queue

    async def play(self) -> None:
        self._deploy()
        await self._heal()
        weights = {self.submit: 10, self.finish: 3, self.fail: 2, self.retry: 2, self.cancel: 2, self.erase: 2}
        operations = self.rng.choices(list(weights), list(weights.values()), k=OPERATIONS)
        operations[self.rng.randrange(OPERATIONS)] = self.change_limits
        backup_at, restore_at = sorted(self.rng.sample(range(OPERATIONS), 2))
        for index, operation in enumerate(operations):
            fault = asyncio.ensure_future(self._fault())
            await operation()
            self._start_jobs()
            if index == backup_at:  # The requests that follow from the operation are still under way.
                self._take_backup()
            await fault
            await self._agree()
            if index == restore_at:
                await self._restore()
        await self._drain()

    # ---- operations ----

    async def submit(self) -> None:
        self._last_number += 1
        job = ModelJob(self._last_number, self.rng.choice("aaabbcd"), self.rng.choice([0, 0, 0, -1, 5]))
        rounds = self.rng.choice([0, 0, 1])
        args: Any = (*job, rounds)
        self.model.add(job)
        await self._do("submit", job, lambda ref: start(using(ref, idempotency_key=str(job.number)).work, *args))

    async def finish(self) -> None:
        for job in self._one_of(self.model.running):
            self.model.remove(job)
            await self._decide(job, "finish")

    async def fail(self) -> None:
        for job in self._one_of([job for job in self.model.running if job not in self.expected.retried]):
            self.model.remove(job)
            self.expected.failed.append(job)
            await self._decide(job, "fail")

    async def retry(self) -> None:
        if not self.expected.failed:
            return
        job = self.expected.failed.pop()
        await self._decide(job, "pass")
        self.expected.retried.add(job)
        self.expected.started.discard(job.number)
        started.discard(job.number)
        self.model.add(job)
        await self._do("retry", job, lambda ref: retry(self.c, ref, str(job.number)))

    async def cancel(self) -> None:
        jobs = self.model.running + self.model.queued
        if not jobs:
            return
        job = self.rng.choice(jobs)
        # A retried run has taken steps, so without force it would wait for a slot in which to compensate.
        force = job in self.expected.retried or self.rng.random() < 0.3
        self.model.remove(job)
        await self._do(f"cancel, {force=}", job, lambda ref: RunHandle(ref.work, str(job.number)).cancel(force=force))

    async def erase(self) -> None:
        for job in self._one_of([job for job in self.model.running + self.model.queued if _key(job) != SHARED_ACTOR]):
            self.model.remove(job)
            await self._do("erase", job, self.c.erase)

    async def change_limits(self) -> None:
        self.model.limit = self.rng.randint(1, 5)
        self.model.per_group = self.rng.choice([None, 1, 2])
        self._deploy()
        await asyncio.sleep(25)

    def _one_of(self, jobs: list[ModelJob]) -> list[ModelJob]:
        return self.rng.sample(jobs, min(len(jobs), 1))

    async def _decide(self, job: ModelJob, verdict: str) -> None:
        await self._do(verdict, job, lambda ref: ref.decide(job.number, verdict))

    async def _do(self, what: str, job: ModelJob, call: Callable[[Any], Awaitable[object]]) -> None:
        """Repeat a call to a job's actor until it succeeds."""
        self._note(f"{what} {job}")
        while True:
            try:
                await call(self.c.ref(Worker, _key(job)))
            except CallError, StoreError, ProcessGone, LookupError:
                await asyncio.sleep(0.5)
            else:
                return

    def _deploy(self) -> None:
        limit, per_group = self.model.limit, self.model.per_group
        self._note(f"deploy {limit=}, {per_group=}")
        option = limit and Concurrency(limit, group_by="group", per_group=per_group, priority="priority")
        deploy(Worker, "work", concurrency=option)

    # ---- faults ----

    async def _fault(self) -> None:
        c = self.c
        [fault] = self.rng.choices(["none", "kill", "leave", "outage", "lost answers"], [24, 4, 1, 2, 2])
        if fault == "none":
            return
        node = self.rng.choice(c.running)
        await asyncio.sleep(self.rng.uniform(0, 0.04))
        self._note(f"fault: {fault}, {node.name}")
        if fault in ("kill", "leave"):
            await (c.kill(node) if fault == "kill" else c.leave(node))
            await c.start(node)
            await c.settled()
        else:
            await c.degrade_store(delay=0.005, refuses=1 if fault == "outage" else 0.2, unanswered=0.6)
            await asyncio.sleep(self.rng.uniform(0.1, 3))
            await self._heal()

    async def _heal(self) -> None:
        await self.c.degrade_store(delay=0.005)  # so that faults strike between the writes of one operation

    def _take_backup(self) -> None:
        self._note("backup")
        store = self.c.sim.store
        self._backup = copy.deepcopy((store._rows, store._items, store._removed, self.expected, started))

    async def _restore(self) -> None:
        """Go back to a snapshot of the store, and to the code of that time."""
        self._note("restore")
        store = self.c.sim.store
        for node in self.c.running:
            await self.c.kill(node)
        store._rows, store._items, store._removed, self.expected, started_then = self._backup
        store._in_flight.clear()
        store.rows = RowChecker()
        started.clear()
        started.update(started_then)
        self._deploy()
        for node in self.c.nodes:
            await self.c.start(node)
        await self.c.settled()
        await self._agree()

    # ---- comparing ----

    def _start_jobs(self) -> None:
        self.expected.started.update(job.number for job in self.model.start_jobs())

    async def _agree(self) -> None:
        """Wait until the started jobs, the queue's counts and the listed runs are those of the model."""
        model = self.model
        holders = len(model.running) if model.limit else 0
        statuses = dict.fromkeys(model.running, "started") | dict.fromkeys(model.queued, "queued")
        statuses |= dict.fromkeys(self.expected.failed, "failed")
        listed = {str(job.number): status for job, status in statuses.items()}
        wanted = (self.expected.started, (holders, len(model.queued)))
        deadline = self.c.now + REPAIRED_WITHIN
        pause = 0.05
        while True:
            await asyncio.sleep(pause)
            pause = min(2 * pause, 1)
            assert started <= self.expected.started, f"{started - self.expected.started} must not start: {model}"
            if (started, counts(self.c)) == wanted and await self._listed() == listed:
                return
            assert self.c.now < deadline, f"{started, counts(self.c), await self._listed()} is not {wanted, listed}"

    async def _listed(self) -> dict[str, str]:
        async def read(node: Any) -> dict[str, str]:
            runs = [one async for one in node.runs(Worker) if one.status not in ("done", "cancelled")]
            return {one.id: "started" if one.status in ("running", "waiting") else one.status for one in runs}

        return await self.c.running[0].run(read)

    async def _drain(self) -> None:
        """Let all jobs end, in some stories after the option was removed. The queue must then store nothing."""
        if self.rng.random() < 0.25:
            self.model.limit = self.model.per_group = None
            self._deploy()
            self._start_jobs()
            await self._agree()
        while self.model.running:
            await self.finish()
            self._start_jobs()
            await self._agree()
        await self.c.until(lambda: not stored_entries(self.c), REPAIRED_WITHIN, "an empty queue")

    def _note(self, what: str) -> None:
        self.history.append(f"{self.c.now:9.3f} {what}")


def _key(job: ModelJob) -> int:
    return job.number if job.number % 3 else SHARED_ACTOR


def play(seed: int) -> None:
    """Play one seed. An exception has the story so far as a note."""

    async def main() -> None:
        async with cluster(2 + seed % 2, hosts=[__name__]) as c:
            story = Story(c, seed)
            try:
                await story.play()
            except BaseException as error:
                error.add_note("\n".join(story.history))
                raise

    started.clear()
    run(main, seed)

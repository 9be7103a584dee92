"""One generated history of functions with ``@job``, whose operations and faults overlap.

A `Plan` is the model of one job: it says how each attempt ends, and so what must become of the job. The promises:

* No attempt starts before its delay or its backoff is over, beside another of the same job, or beyond the limit.
* A job that waits holds no slot. More jobs than there are slots wait for a day, and all the others must still end.
* A blocked job holds no slot either, can be cancelled, and runs once code that fits it is deployed.
* The reports count exactly the jobs that are blocked, and those that wait for another attempt.
* Only failures use up attempts, and the jobs that a job enqueues exist once if it is done, and otherwise not at all.
* A job that fails for good has exactly one ``on_failure`` job, and no other job has any.
* Each time of a schedule has at most one job, never beside the previous one. In the end the last schedule applies.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Generator
from dataclasses import dataclass, field
from functools import partial
from random import Random

from ringcast import CallError, Cron, DurableActor, StoreError, UnknownRun, current_job, handler, job, start, using
from ringcast.runtime.simulation.simulation import DRIFT_MAX
from ringcast.testing import Cluster, ClusterNode, ProcessGone, cluster, run
from ringcast.types import CurrentJob
from tests.fake_tables import FakeTables

from .operating import counts, deploy_parameters, job_counts, stored_entries

OPERATIONS = 14
LIMIT = 2
TRIES = 3
TIMEOUT = 4.0
DAY = 86_400.0
CLOCKS_APART = 1.0


class RetryAfterError(Exception):
    """Its argument is the seconds until the next attempt."""


@dataclass
class Plan:
    """`pauses` has an entry for each attempt that fails: the pause after it, or None if it hangs until its timeout."""

    delay: float
    seconds: float
    pauses: list[float | None]
    follow_ups: list[int] = field(default_factory=list[int])
    not_before: dict[int, float] = field(default_factory=dict[int, float])
    attempts: list[int] = field(default_factory=list[int])
    ids: set[str] = field(default_factory=set[str])
    is_cancelled: bool = False
    reports: dict[str, str] = field(default_factory=dict[str, str])
    """The error that each of its ``on_failure`` jobs has got, by the id of that job."""


@job(name="jobs.report")
async def report(error: str, number: int, is_outdated: bool = False) -> None:
    running = current_job()
    assert running is not None
    stories[-1].plans[number].reports[running.id] = error


@job(
    name="jobs.planned",
    concurrency=LIMIT,
    tries=TRIES,
    timeout=TIMEOUT,
    retry_if=lambda error: error.args[0] if isinstance(error, RetryAfterError) else True,
    on_failure=report,
)
async def planned(number: int, is_outdated: bool = False) -> None:
    """A deployment removes `is_outdated`, and so blocks the jobs that were enqueued with it."""
    story = stories[-1]
    plan = story.plans[number]
    with story.attempt_of("planned", LIMIT) as running:
        attempt = running.attempt
        plan.ids.add(running.id)
        plan.attempts.append(attempt)
        # One node has stored the time, and another may act on it. Their clocks began apart, and have drifted since.
        clocks_apart = CLOCKS_APART + 2 * DRIFT_MAX * story.c.now
        if story.c.now < plan.not_before.get(attempt, 0) - clocks_apart:
            story.violations.append(f"attempt {attempt} of {number} is early")
        for other in plan.follow_ups:
            running.enqueue(planned.using(delay=story.plans[other].delay), other)
            story.plans[other].not_before[1] = story.c.now + story.plans[other].delay
        await asyncio.sleep(plan.seconds)
        if attempt <= len(plan.pauses):
            pause = plan.pauses[attempt - 1]
            if pause is None:
                await asyncio.sleep(DAY)
            else:
                plan.not_before[attempt + 1] = story.c.now + pause
                raise RetryAfterError(pause)


@job(name="jobs.scheduled")
async def scheduled() -> None:
    story = stories[-1]
    with story.attempt_of("scheduled", 1) as running:
        story.ticks.setdefault(running.id, time.time())
        await asyncio.sleep(story.tick_seconds)


class Enqueuing(DurableActor[None], name="jobs.Enqueuing"):
    async def send(self, number: int, delay: float) -> None:
        await self.context.send(planned.using(delay=delay), number)

    @handler(resumable=True)
    async def wait_for(self, number: int, delay: float) -> None:
        with contextlib.suppress(CallError, RetryAfterError):
            await self.context.step("job", planned.using(delay=delay), number)


class FunctionStory:
    def __init__(self, c: Cluster, seed: int) -> None:
        self.c = c
        self.rng = Random(seed)
        self.plans: list[Plan] = []
        self.roots: list[Plan] = []
        self.outdated: list[Plan] = []
        self.violations: list[str] = []
        self.ticks: dict[str, float] = {}
        self.tick_seconds = self.rng.choice([0, 7])
        self._period: int | None = None
        self._running: list[tuple[str, str, str]] = []
        """The function, the job's id and the node of each attempt that is under way."""

    @contextlib.contextmanager
    def attempt_of(self, function: str, limit: int) -> Generator[CurrentJob]:
        running = current_job()
        assert running is not None
        others = [id for its_function, id, _ in self._running if its_function == function]
        if running.id in others or len(others) >= limit:
            self.violations.append(f"at {self.c.now}, {running} starts beside {self._running}")
        entry = (function, running.id, self.c.here().name)
        self._running.append(entry)
        try:
            yield running
        finally:
            self._running = [other for other in self._running if other is not entry]

    async def play(self) -> None:
        await self.c.degrade_store(delay=0.005)
        sleepers: list[str] = []
        for _ in range(LIMIT + 1):
            plan = self.rng.choice([Plan(DAY, 0, []), Plan(0, 0, [DAY])])
            sleepers.append((await self.c.enqueue(planned.using(delay=plan.delay), self._add(plan))).id)
        operations = [self.submit, self.cancel, self.reschedule, self.outdate, self.burst]
        for operation in self.rng.choices(operations, [6, 2, 1, 1, 3], k=OPERATIONS):
            await asyncio.gather(operation(), self._fault())
            await asyncio.sleep(self.rng.choice([0, 0.05, 1]))
        self.tick_seconds = 0
        for plan in self.roots:
            await self._check_end(plan)
        await self._check_outdated()
        await self._check_schedule()

        retrying = sum(bool(plan.pauses) for plan in self.plans[: LIMIT + 1])
        assert await job_counts(self.c, planned) == {"retrying": retrying, "blocked": 0}
        assert {found.id async for found in self.c.runs(planned, "waiting")} == set(sleepers)
        await self.c.until(lambda: counts(self.c) == (0, 0) and not stored_entries(self.c), 60, "empty queues")
        listed = {found.id async for found in self.c.runs(planned)}
        assert listed == {id for plan in self.plans for id in plan.ids} | set(sleepers)
        reported = {found.id async for found in self.c.runs(report)}
        assert reported == {id for plan in self.plans for id in plan.reports}
        for plan in self.roots + self.outdated:  # Nothing has run late, or a second time.
            await self._check_end(plan)
        assert not self.violations, self.violations

    # ---- operations ----

    def _add(self, plan: Plan) -> int:
        self.plans.append(plan)
        return len(self.plans) - 1

    def _draw(self, depth: int) -> int:
        rng = self.rng
        pauses = rng.choices([0.0, 0.02, 1.0, 6.0, None], k=rng.choice([0, 0, 0, 1, 2, TRIES]))
        follow_ups = [self._draw(depth - 1) for _ in range(rng.choice([0, 0, 1, 2]) if depth else 0)]
        return self._add(Plan(rng.choice([0, 0, 0.02, 2, 8]), rng.choice([0, 0.02, 1]), pauses, follow_ups))

    async def submit(self) -> None:
        c = self.c
        number = self._draw(2)
        plan = self.plans[number]
        plan.not_before[1] = c.now + plan.delay
        self.roots.append(plan)
        keyed = planned.using(delay=plan.delay, idempotency_key=str(number))

        def actor() -> Enqueuing:
            return using(c.ref(Enqueuing, number % 2), idempotency_key=str(number))

        async def enqueue() -> None:
            plan.ids.add((await c.enqueue(keyed, number)).id)

        async def send_and_enqueue() -> None:
            session = FakeTables[int]()()
            plan.ids.add(await c.send(session, keyed, number))
            await session.commit()
            await asyncio.sleep(self.rng.uniform(0, 1))
            await enqueue()

        async def from_turn() -> None:
            await actor().send(number, plan.delay)

        async def as_step() -> None:
            await start(actor().wait_for, number, plan.delay)

        await _until_answered(self.rng.choice([enqueue, send_and_enqueue, from_turn, as_step]))

    async def burst(self) -> None:
        """Enqueue or send jobs that mostly succeed at once, and so share their writes."""
        c = self.c
        rng = self.rng
        plans = [Plan(0, rng.choice([0, 0.02, 0.3]), rng.choice([[], [], [], [0.0]])) for _ in range(LIMIT + 2)]
        numbers = [self._add(plan) for plan in plans]
        self.roots += plans

        async def send_all() -> None:
            session = FakeTables[int]()()
            ids = [await c.send(session, planned, number) for number in numbers]
            await session.commit()
            for plan, id in zip(plans, ids, strict=True):
                plan.ids.add(id)

        async def enqueue(number: int) -> None:
            keyed = planned.using(idempotency_key=str(number))
            self.plans[number].ids.add((await _until_answered(partial(c.enqueue, keyed, number))).id)

        await (_until_answered(send_all) if rng.random() < 0.5 else asyncio.gather(*map(enqueue, numbers)))

    async def cancel(self) -> None:
        known = [plan for plan in self.plans[LIMIT + 1 :] if plan.ids]
        if known:
            plan = self.rng.choice(known[-4:])
            plan.is_cancelled = True
            await _until_answered(lambda: self.c.job_handle(planned, min(plan.ids)).cancel())

    async def outdate(self) -> None:
        """Enqueue more jobs than there are slots, and deploy code that does not fit them. Some may have begun."""
        deploy_parameters(planned)
        for _ in range(LIMIT + 1):
            number = self._draw(0)
            plan = self.plans[number]
            plan.not_before[1] = self.c.now + plan.delay
            self.outdated.append(plan)
            keyed = planned.using(delay=plan.delay, idempotency_key=str(number))
            plan.ids.add((await _until_answered(partial(self.c.enqueue, keyed, number, is_outdated=True))).id)
        deploy_parameters(planned, removed=["is_outdated"])

    async def reschedule(self) -> None:
        """A node reads the schedule once. The restarts in `_check_schedule` complete the rollout."""
        self._period = self.rng.choice([None, 5, 10])
        scheduled._schedule = None if self._period is None else Cron(f"*/{self._period} * * * * *")

    async def _fault(self) -> None:
        c = self.c
        [fault] = self.rng.choices(["none", "kill", "leave", "outage", "lost answers"], [14, 3, 1, 1, 2])
        await asyncio.sleep(self.rng.uniform(0, 0.08))
        if fault in ("kill", "leave"):
            await self._restart(is_killed=fault == "kill")
        elif fault != "none":
            await c.degrade_store(delay=0.005, refuses=1 if fault == "outage" else 0.2, unanswered=0.6)
            await asyncio.sleep(self.rng.uniform(0.1, 3))
            await c.degrade_store(delay=0.005)

    async def _restart(self, *, is_killed: bool) -> None:
        await self._restart_node(self.rng.choice(self.c.running), is_killed=is_killed)

    async def _restart_node(self, node: ClusterNode, *, is_killed: bool) -> None:
        await (self.c.kill(node) if is_killed else self.c.leave(node))
        self._running = [entry for entry in self._running if entry[2] != node.name]
        await self.c.start(node)
        await self.c.settled()

    # ---- comparing ----

    async def _check_end(self, plan: Plan) -> None:
        await self.c.until(lambda: bool(plan.ids), 180, f"the start of {plan}")
        [id] = plan.ids
        handle = self.c.job_handle(planned, id)
        with contextlib.suppress(CallError, RetryAfterError):
            await handle.result(timeout=180)
        status = await handle.status()
        if not (plan.is_cancelled and status == "cancelled"):
            assert status == ("done" if len(plan.pauses) < TRIES else "failed"), (status, plan)
            assert set(plan.attempts) == set(range(1, min(len(plan.pauses) + 1, TRIES) + 1)), plan
        await self._check_reports(plan, has_failed=status == "failed")
        assert plan.attempts == sorted(plan.attempts), plan
        for number in plan.follow_ups:
            if status == "done":
                await self._check_end(self.plans[number])
            else:
                assert not self.plans[number].ids, (status, plan)

    async def _check_outdated(self) -> None:
        """The other jobs have ended beside the blocked ones. Now cancel one of those, and roll the deployment back."""
        if not self.outdated:
            return
        c = self.c
        await asyncio.sleep(60)  # Each of them ends, or comes to its next attempt and is blocked.
        blocked = sorted([found.id async for found in c.runs(planned, "blocked")])
        assert (await job_counts(c, planned))["blocked"] == len(blocked)
        assert not any(plan.is_cancelled for plan in self.outdated if min(plan.ids) in blocked)
        for plan in self.outdated:
            if blocked[:1] == list(plan.ids):
                plan.is_cancelled = True
                assert await c.job_handle(planned, blocked[0]).cancel()
                await self._check_end(plan)

        deploy_parameters(planned)
        for node in list(c.running):
            await self._restart_node(node, is_killed=False)
        for plan in self.outdated:
            await self._check_end(plan)

    async def _check_reports(self, plan: Plan, *, has_failed: bool) -> None:
        if not has_failed:
            assert not plan.reports, plan
            return
        await self.c.until(lambda: bool(plan.reports), 180, f"the on_failure of {plan}")
        [error] = plan.reports.values()
        assert ("CallTimeout" if plan.pauses[-1] is None else f"RetryAfterError: {plan.pauses[-1]}") in error, plan

    async def _check_schedule(self) -> None:
        for node in list(self.c.running):
            await self._restart_node(node, is_killed=False)
        await asyncio.sleep(12)
        await asyncio.sleep((2.5 - time.time()) % 5)  # between two ticks
        before = len(self.ticks)
        await asyncio.sleep(10)
        assert len(self.ticks) - before == (0 if self._period is None else 10 // self._period), self.ticks


stories: list[FunctionStory] = []


async def _until_answered[T](call: Callable[[], Awaitable[T]]) -> T:
    while True:
        try:
            return await call()
        except UnknownRun:
            raise
        except CallError, StoreError, ProcessGone:
            await asyncio.sleep(0.5)


def play(seed: int) -> None:
    async def main() -> None:
        async with cluster(2 + seed % 2, hosts=[__name__]) as c:
            stories[:] = [FunctionStory(c, seed)]
            await stories[0].play()

    try:
        run(main, seed)
    finally:
        scheduled._schedule = None
        deploy_parameters(planned)
        stories.clear()

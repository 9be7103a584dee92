"""Attempts, waiting without a slot, moves, and `current_job`."""

from __future__ import annotations

import asyncio
import threading
import time
from datetime import timedelta
from typing import Any

import pytest

from ringcast import Actor, CallTimeout, CodecError, Concurrency, NodeConfig, RunCancelled, current_job, job
from ringcast.testing import cluster, simulated, wait_for_sent_work
from tests.simulation.jobs.operating import counts, retry

from .functions import attempts, begin, on_loop, plain
from .functions import forget_attempts as forget_attempts

both_forms = pytest.mark.parametrize("work", [plain, on_loop], ids=["plain", "async"])


@job(tries=2)
def fan_out(failures: int, *, is_storable: bool = True) -> list[str]:
    running = begin("parent")
    batch: list[object] = [running.attempt]
    ids = [running.enqueue(on_loop, batch)]
    batch.append("more" if is_storable else object())
    ids.append(running.enqueue(plain.using(delay=5), batch))
    time.sleep(1)
    if running.attempt <= failures:
        raise ValueError
    return ids


@job(timeout=3)
def short(label: int) -> None:
    begin(label)
    time.sleep(2)


@job(concurrency=Concurrency(1, priority="urgency"))
async def ranked(urgency: int) -> None:
    begin(urgency)
    await asyncio.sleep(5)


class Bystander(Actor):
    async def is_in_job(self) -> bool:
        return current_job() is not None


@job
async def ask(bystander: Bystander) -> list[bool]:
    return [await bystander.is_in_job() for _ in range(3)]


@both_forms
@pytest.mark.parametrize("replay", [False, True])
@simulated
async def test_a_waiting_job_holds_neither_a_slot_nor_memory(work: Any, replay: bool) -> None:
    async with cluster(1, replay=replay) as c:
        delayed = await c.enqueue(work.using(delay=timedelta(seconds=15)), "delayed")
        assert await delayed.status() == "waiting"
        retried = await c.enqueue(work, "retried", failures=1)
        await (await c.enqueue(work, "prompt")).result(2)
        await asyncio.sleep(10)
        assert {found.id async for found in c.runs(work, "waiting")} == {delayed.id, retried.id}
        assert counts(c) == (0, 0)
        assert not c.node(0).node._classes.named(work.name).cells

        await asyncio.sleep(12)
        assert attempts == [("retried", 1), ("prompt", 1), ("delayed", 1), ("retried", 2)]
        assert [event.item async for event in retried.follow()][-1] == "begun"
        assert [(step.name, step.tries) for step in await retried.steps()] == [("run", 2)]


@simulated
async def test_a_job_that_has_waited_queues_with_its_priority() -> None:
    async with cluster(1) as c:
        for urgency, delay in [(0, 0), (1, 0), (2, 1)]:
            await c.enqueue(ranked.using(delay=delay), urgency)
        await wait_for_sent_work(c)
        assert attempts == [(0, 1), (2, 1), (1, 1)]


@both_forms
@pytest.mark.parametrize("force", [False, True])
@simulated
async def test_a_job_can_be_cancelled_in_each_status(work: Any, force: bool) -> None:
    async with cluster(1) as c:
        retried = await c.enqueue(work, "retried", failures=1)
        running = await c.enqueue(work, "running", 40)
        others = [await c.enqueue(work.using(delay=delay), "never") for delay in (0, 1, 15)]
        await asyncio.sleep(6)
        runs = [retried, *others, running]
        assert [await run.status() for run in runs] == ["waiting", "queued", "queued", "waiting", "running"]
        for run in runs:
            assert await run.cancel(force=force)
            with pytest.raises(RunCancelled):
                await run.result(2)
        await asyncio.sleep(20)
        assert attempts == [("retried", 1), ("running", 1)]
        assert counts(c) == (0, 0)


@both_forms
@simulated
async def test_a_job_fails_after_its_last_timeout_and_can_be_retried(work: Any) -> None:
    async with cluster(1) as c:
        run = await c.enqueue(work, "slow", 60)
        with pytest.raises(CallTimeout, match="timeout of 50"):
            await run.result()
        await retry(c, c.ref(work.actor_class, run.id), run.id)
        await asyncio.sleep(1)
        assert attempts == [("slow", 1), ("slow", 2), ("slow", 1)]
        await run.cancel()


@simulated
async def test_waiting_for_a_process_counts_towards_no_timeout_and_delays_no_move() -> None:
    async with cluster(1, config=NodeConfig(job_workers=1)) as c:
        runs = [await c.enqueue(short, label) for label in range(10)]
        await c.add()
        began = c.now
        await c.leave(0)
        assert c.now - began < 5
        for run in runs:
            await c.job_handle(short, run.id).result()
        assert sorted(attempts) == [(label, 1) for label in range(10)]


@both_forms
@simulated
async def test_a_join_interrupts_nothing_and_a_leave_uses_up_no_attempt(work: Any) -> None:
    async with cluster(1, config=NodeConfig(drain_timeout=3)) as c:
        run = await c.enqueue(work, "long", 20)
        for _ in range(3):
            await c.add()
        await asyncio.sleep(8)
        assert attempts == [("long", 1)]
        await c.leave(0)
        assert await c.job_handle(work, run.id).result() == run.id
        assert attempts == [("long", 1)] * 2


@simulated
async def test_a_lost_lease_uses_up_no_attempt() -> None:
    async with cluster(3) as c:
        run = await c.enqueue(plain, "long", 20)
        await asyncio.sleep(1)
        owner = c.owner(c.ref(plain.actor_class, run.id))
        await c.partition([owner], [node for node in c.nodes if node is not owner])
        await c.until(lambda: not owner.has_lease, 30, "the end of the lease")
        await asyncio.sleep(0.5)
        await c.heal()
        await run.result()
        assert set(attempts) == {("long", 1)}


@simulated
async def test_only_a_successful_attempt_enqueues_jobs() -> None:
    async with cluster(2) as c:
        with pytest.raises(ValueError):  # noqa: PT011
            await (await c.enqueue(fan_out, 2)).result()
        with pytest.raises(CodecError, match="cannot enqueue"):
            await (await c.enqueue(fan_out, 0, is_storable=False)).result()
        _, delayed = await (await c.enqueue(fan_out, 1)).result()
        await asyncio.sleep(1)
        assert await c.job_handle(plain, delayed).status() == "waiting"
        assert await c.job_handle(plain, delayed).result() == delayed
        assert [label for label, _ in attempts] == [*["parent"] * 5, [2], [2, "more"]]


@pytest.mark.parametrize("trouble", ["outage", "leave"])
@simulated
async def test_a_success_with_further_jobs_is_saved_without_another_attempt(trouble: str) -> None:
    async with cluster(2) as c:
        run = await c.enqueue(fan_out, 0)
        await c.until(lambda: bool(attempts), 5, "the attempt")
        if trouble == "leave":
            await c.leave(c.owner(c.ref(fan_out.actor_class, run.id)))
        else:
            await c.degrade_store(refuses=1)
            await asyncio.sleep(5)
            await c.heal_store()
        await c.until(lambda: len(attempts) == 3, 60, "the further jobs")
        assert [label for label, _ in attempts] == ["parent", [1], [1, "more"]]


@simulated
async def test_an_actor_that_a_job_calls_is_outside_the_job() -> None:
    async with cluster(1) as c:
        assert await (await c.enqueue(ask, c.ref(Bystander, 1))).result() == [False] * 3


@job(tries=3)
def return_a_lock() -> object:
    begin("effect")
    return threading.Lock()


@simulated
async def test_a_result_that_cannot_be_pickled_does_not_repeat_the_job() -> None:
    async with cluster(1) as c:
        run = await c.enqueue(return_a_lock)
        with pytest.raises(CodecError, match="lock"):
            await run.result()
        assert attempts == [("effect", 1)]

"""A step runs as often as its kind promises, and each replay gets its recorded outcome."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from typing import Any

import pytest

from ringcast import (
    CodecError,
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs import (
    MODULE,
    CarrierError,
    Job,
    Till,
    actors,
    approval,
    calls,
    forget,
    ids,
    logged,
    long,
    seen,
    slow,
    story,
    tenant,
)

forgotten = pytest.fixture(autouse=True)(forget)


@pytest.mark.parametrize(
    ("fault", "after", "slow_calls", "note"),
    [("kill", 2, 2, "done"), ("kill", 7, 1, "interrupted"), ("leave", 2, 1, "done"), ("leave", 7, 1, "done")],
)
@simulated()
async def test_a_step_is_repeated_only_after_a_crash(fault: str, after: float, slow_calls: int, note: str) -> None:
    async with cluster(3, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, slow)
        await asyncio.sleep(after)
        await getattr(c, fault)(c.owner(c.ref(Job, "one")))
        await asyncio.sleep(40)
        assert (calls["slow"], calls["once"], len(ids["slow"]), ids["slow"] & ids["once"]) == (slow_calls, 1, 1, set())
        assert await c.ref(Job, "one").notes() == [note]


@story
async def retries(job: Job) -> list[str]:
    outcomes = [await job._outside("flaky", failures=2)]
    for step in (job._outside("broken", failures=9), job.context.step("turn", job._note, "bad", tries=2)):
        try:
            await step
        except CarrierError as error:
            outcomes.append(f"{error} failed")
    try:
        await job.context.step("lock", lambda: calls.update(["lock"]) or threading.Lock(), tries=3)
    except CodecError as error:
        outcomes.append(str(error).partition(":")[2].partition(" cannot")[0].strip()[-23:])
    seen.append(outcomes)
    await job.context.sleep(100, name="nap")
    return outcomes


@simulated()
async def test_failures_are_tried_again_then_recorded_and_raised_in_every_pass() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, retries)
        await asyncio.sleep(120)
        assert seen == [["flaky", "broken failed", "bad failed", "sult of its step 'lock'"]] * 2
        assert calls == {"flaky": 3, "broken": 3, "lock": 1, "passes": 2}
        assert await c.ref(Job, "one").notes() == [], "the turn of a failed step is rolled back"


@story
async def pay(job: Job) -> int:
    return await job.context.step("pay", functools.partial(job.context.ref(Till, "till").add, amount=5))


@pytest.mark.parametrize("victim", [Job, Till])
@pytest.mark.parametrize("after", [0.5, 1.002])
@simulated()
async def test_a_step_at_another_durable_actor_takes_effect_once(victim: type[Any], after: float) -> None:
    async with cluster(3, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "till").run, pay)
        await asyncio.sleep(after)
        await c.kill(c.owner(c.ref(victim, "till")))
        await asyncio.sleep(40)
        assert await c.ref(Till, "till").add(0) == 5
        assert not logged(c)


@story
async def parent(job: Job) -> None:
    await job.context.step(
        "close", job._note, await job.context.step("child", job.context.ref(Job, "two").run, approval)
    )


@simulated()
async def test_a_run_waits_for_a_run_of_another_actor_beyond_any_timeout() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, parent)
        await asyncio.sleep(100)
        await c.ref(Job, "two").approve()
        await asyncio.sleep(5)
        assert (await c.ref(Job, "one").notes(), calls["a"]) == (["approved"], 1)


@story
async def insistent(job: Job) -> int:
    return await job.context.step("pay", job.context.ref(Till, "till").add_at_last, 5, tries=3)


@simulated()
async def test_each_try_at_another_durable_actor_runs_its_handler() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        assert (await c.ref(Job, "one").run(insistent), calls["till"]) == (5, 3)


@story
async def impatient(job: Job) -> None:
    try:
        await asyncio.wait_for(job._outside("late", 5), 1)
    except TimeoutError:
        seen.append("gave up")
    await job.context.sleep(100, name="nap")


@simulated()
async def test_a_step_that_the_handler_has_given_up_does_not_run_in_a_later_pass() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, impatient)
        await asyncio.sleep(120)
        assert (seen, calls["late"]) == (["gave up"] * 2, 1)


@story
async def leaky(job: Job) -> str:
    async def leak() -> None:
        calls["leak"] += 1
        (reply := asyncio.get_running_loop().create_future()).cancel()
        await reply

    try:
        await job.context.step("leak", leak, tries=2)
    except RuntimeError as error:
        seen.append(str(error))
    await job.context.sleep(20, name="nap")
    return await job.context.step("close", str, "closed")


@simulated()
async def test_a_step_whose_call_raises_a_cancellation_of_its_own_has_failed() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, leaky)
        await asyncio.sleep(35)
        assert (calls["leak"], len(seen), actors(c), logged(c)) == (2, 2, 0, [])
        assert "raised CancelledError, although nobody" in seen[0]


@simulated()
async def test_a_run_outlasts_an_outage_keeps_its_variables_and_leaves_no_item() -> None:
    async with cluster(1, hosts=[MODULE], carry=[tenant]) as c:

        async def start(node: Any) -> None:
            tenant.set("acme")
            await tell(node.ref(Job, "one").run, long)

        await c.node(0).run(start)
        await asyncio.sleep(0.05)
        await c.degrade_store(refuses=1)
        await asyncio.sleep(5)
        await c.heal_store()
        await asyncio.sleep(60)
        assert await c.ref(Job, "one").notes() == ["44850 for acme"]
        assert not await c.node(0).run(lambda node: node._parts.store.items('["runs.Job","one"]', "", 10))


@story
async def trip(job: Job) -> None:
    booked: list[str] = []

    async def hotels() -> None:
        for number in range(3):
            booked.append(await job._outside(f"hotel\n{number}"))
            await asyncio.sleep(0.1)

    try:
        await asyncio.gather(job._outside("car", 1, failures=9), hotels())
    except CarrierError:
        seen.append(len(booked))
    await job.context.sleep(100, name="nap")


@simulated()
async def test_a_recorded_failure_comes_after_the_results_that_came_before_it() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, trip)
        await asyncio.sleep(120)
        assert seen == [3, 3]


@story
async def patient_later(job: Job) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(job._outside("late", 5), 1 if calls["passes"] == 1 else None)
    await job.context.sleep(100, name="nap")
    seen.append("ended")


@simulated()
async def test_a_step_that_a_release_no_longer_gives_up_runs() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, patient_later)
        await asyncio.sleep(130)
        assert (seen, calls["late"]) == (["ended"], 2)

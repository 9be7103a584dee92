"""A step that asks another actor takes effect once, and outlasts an outage."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from ringcast import (
    StepInterrupted,
    tell,
    using,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import (
    MODULE,
    Account,
    Job,
    Narrow,
    Plain,
    calls,
    deposit,
    forget,
    notes,
    release,
    story,
    total,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def deposits(job: Job) -> None:
    account = job.context.ref(Account, "all")
    await job.context.sleep(2, name="soon")
    await asyncio.gather(*(job.context.step(f"add {n}", account.add, 1) for n in range(6000)))
    await job.context.step("close", job.note, "done")


@pytest.mark.slow
@simulated(limit=10_000)
async def test_thousands_of_steps_to_one_account_add_up_across_an_outage_and_a_kill() -> None:
    async with cluster(3, hosts=[MODULE]) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Job, key)) is not c.owner(c.ref(Account, "all")))
        await tell(c.ref(Job, key).run, deposits)
        await c.until(lambda: total(c, "state_saves") > 20, 10, "the steps have begun")
        await c.cut_store(victim := c.owner(c.ref(Job, key)))
        await asyncio.sleep(15)
        await c.kill(victim)
        await c.heal_store()
        await asyncio.sleep(120)
        assert (await notes(c, key), await c.read(c.ref(Account, "all"))) == (["done"], 6000)


@simulated()
async def test_a_step_takes_effect_once_after_days_without_its_node() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        store, real = c.sim.store, c.sim.store.write

        async def write(write: Any) -> Any:
            is_lost = "Job" in write.id and total(c, "state_saves") >= 2
            return await (asyncio.sleep(100) if is_lost else real(write))

        store.write = write  # type: ignore[method-assign]
        await tell(c.ref(Job, "one").run, deposit)
        await asyncio.sleep(1)
        assert (await notes(c), await c.read(c.ref(Account, "all"))) == (None, 1)
        await c.kill(0)
        store.write = real  # type: ignore[method-assign]
        await c.skip(timedelta(days=3))
        await c.start(0)
        await asyncio.sleep(10)
        assert (await notes(c), await c.read(c.ref(Account, "all"))) == (["done"], 1)


@story
async def mail_once(job: Job) -> None:
    with contextlib.suppress(StepInterrupted):
        await job.context.step("mail", job.context.ref(Account, "all").mail, once=True, tries=3)
    await job.context.step("close", job.note, "done")


@simulated()
async def test_once_holds_for_a_handler_of_another_actor() -> None:
    async with cluster(3, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, mail_once)
        await asyncio.sleep(1)
        await c.kill(c.owner(c.ref(Account, "all")))
        await asyncio.sleep(40)
        assert (await notes(c), calls["mail"]) == (["done"], 1)


@story
async def slow_handler(job: Job) -> None:
    await job.context.step("close", job.note, await job.context.step("slow", job.context.ref(Account, 1).slow, tries=3))


@simulated()
async def test_a_slow_handler_inherits_no_deadline_from_its_step() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, slow_handler)
        await asyncio.sleep(45)
        assert (await notes(c), calls["slow"]) == (["plain"], 1)


AWAY: dict[str, Callable[[Job], tuple[Any, ...]]] = {
    "read": lambda job: (job.context.read, job.context.ref(Account, 1)),
    "queue": lambda job: (job.context.queue("q", int).put, 1),
    "dict": lambda job: (job.context.dict("d", int).set, "k", 1),
    "list": lambda job: (job.lines.last, 5),
    "function": lambda job: (lambda: job.context.read(job.context.ref(Account, 1)),),
    "background": lambda job: (job.context.ref(Job, "other").peek,),
}


@story
async def during_an_outage(job: Job) -> None:
    await job.context.step("line", job._append)
    await job._do("before", 0.5)
    await asyncio.sleep(0)
    release["outage"]()
    await job.context.step("away", *AWAY[job.context.key](job))
    await job.context.step("close", job.note, "done")


@pytest.mark.parametrize("kind", AWAY)
@simulated()
async def test_a_store_that_is_away_costs_no_try(kind: str) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        weather = c.sim.store.weather

        def begin() -> None:
            c.sim.store.weather, release["outage"] = type(weather)(0, 1, 0), lambda: None

        release["outage"] = begin
        await tell(c.ref(Job, kind).run, during_an_outage)
        await asyncio.sleep(45)
        await c.heal_store()
        await asyncio.sleep(40)
        assert await notes(c, kind) == ["done"]


@story
async def plain_call(job: Job) -> None:
    await job.context.step("close", job.note, await job.context.step("call", job.context.ref(Plain, 1).call, 2))


@simulated()
async def test_a_plain_actor_whose_node_is_lost_costs_no_try() -> None:
    async with cluster(3, hosts=[MODULE]) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Job, key)) is not c.owner(c.ref(Plain, 1)))
        await tell(c.ref(Job, key).run, plain_call)
        await asyncio.sleep(1)
        await c.kill(c.owner(c.ref(Plain, 1)))
        await asyncio.sleep(40)
        assert await notes(c, key) == ["plain"]


@story
async def busy(job: Job) -> None:
    await asyncio.gather(*(job._do(f"step {n}", 50) for n in range(20)))


@simulated()
async def test_running_steps_take_no_room_from_background_calls() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Narrow, "one").run, busy)
        await asyncio.sleep(1)
        assert await using(c.ref(Narrow, "one"), timeout=1).peek() == "here"

"""Jobs that hold no slot because something is wrong: they are blocked, or wait for another attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from ringcast import Backoff, RunCancelled, job
from ringcast.runtime.jobs.ledger.keys import JobList
from ringcast.runtime.reports.failures import retrying_in
from ringcast.testing import Cluster, cluster, simulated
from tests.simulation.jobs.operating import counts, deploy_parameters, job_counts, reports_of

LIMIT = 2
PAUSE = 200

began: list[object] = []
at_once: list[int] = []
errors: dict[object, Exception] = {}


@job(name="troubled.mail", concurrency=LIMIT, tries=3, backoff=Backoff(PAUSE, limit=PAUSE, jitter=0))
async def mail(user: object, site: str = "", seconds: float = 1) -> None:
    began.append(user)
    at_once.append(at_once[-1] + 1)
    try:
        await asyncio.sleep(seconds)
    finally:
        at_once.append(at_once[-1] - 1)
    if user in errors:
        raise errors[user]


@pytest.fixture(autouse=True)
def first_release() -> Iterator[None]:
    began.clear()
    errors.clear()
    at_once[:] = [0]
    yield
    deploy_parameters(mail, required=[])


async def deploy(c: Cluster, *, required: list[str]) -> None:
    """Stop all nodes, and start them with code in which these parameters have no default."""
    nodes = list(c.running)
    for node in nodes:
        await c.leave(node)
    deploy_parameters(mail, required=required)
    for node in nodes:
        await c.start(node)
    await c.settled()


async def block(c: Cluster, count: int) -> list[str]:
    """Enqueue jobs that a deployment then blocks, and return their ids."""
    ids = [(await c.enqueue(mail.using(delay=60), user)).id for user in range(count)]
    await deploy(c, required=["site"])
    await asyncio.sleep(90)
    return ids


async def statuses(c: Cluster) -> list[str]:
    return sorted([run.status async for run in c.runs(mail)])


def stored_entries(c: Cluster) -> int:
    return sum(
        key.startswith(JobList.RETRYING) for items in c.sim.store._items.values() for key, _ in items.page(None, 1000)
    )


# ---- blocked jobs ----


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_blocked_jobs_free_their_slots_and_queue_again_with_code_that_fits() -> None:
    async with cluster(2) as c:
        for user in range(5):  # Two are interrupted while they hold a slot, and the others are queued.
            await c.enqueue(mail, user, seconds=100)
        await deploy(c, required=["site"])
        new = await c.enqueue(mail, "new", "example.org")
        await new.result(timeout=30)
        await asyncio.sleep(5)
        assert await statuses(c) == ["blocked"] * 5 + ["done"]
        assert counts(c) == (0, 0)
        assert await job_counts(c, mail) == {"retrying": 0, "blocked": 5}

        await deploy(c, required=["site"])
        await asyncio.sleep(15)
        assert await job_counts(c, mail) == {"retrying": 0, "blocked": 5}

        began.clear()
        await deploy(c, required=[])
        await asyncio.sleep(330)
        assert await statuses(c) == ["done"] * 6
        assert sorted(began, key=str) == [0, 1, 2, 3, 4]
        assert max(at_once) == LIMIT
        assert await job_counts(c, mail) == {"retrying": 0, "blocked": 0}


@simulated
async def test_a_blocked_job_can_be_cancelled() -> None:
    async with cluster(1) as c:
        first, second = (c.job_handle(mail, id) for id in await block(c, 2))
        assert await first.cancel()
        with pytest.raises(RunCancelled):
            await first.result(timeout=5)
        assert (await first.status(), await second.status()) == ("cancelled", "blocked")
        await asyncio.sleep(2)
        assert await job_counts(c, mail) == {"retrying": 0, "blocked": 1}
        await deploy(c, required=[])
        await c.job_handle(mail, second.id).result(timeout=30)
        assert began == [1]


@simulated
async def test_a_job_that_does_not_fit_for_a_while_keeps_the_time_of_its_next_attempt() -> None:
    errors["ann"] = ConnectionError("down")
    async with cluster(1) as c:
        run = await c.enqueue(mail, "ann")
        await asyncio.sleep(10)
        await deploy(c, required=["site"])
        assert await c.job_handle(mail, run.id).status() == "waiting"
        await deploy(c, required=[])
        await asyncio.sleep(60)
        assert await job_counts(c, mail) == {"retrying": 1, "blocked": 0}
        assert began == ["ann"]
        errors.clear()
        await asyncio.sleep(PAUSE)
        assert await c.job_handle(mail, run.id).status() == "done"


# ---- retrying jobs ----


async def groups(c: Cluster) -> list[tuple[Any, ...]]:
    return [(group["error"], group["count"]) for group in retrying_in(await reports_of(c))]


@simulated
async def test_retrying_jobs_are_counted_once_through_joins_kills_and_deployments() -> None:
    for user in range(10):
        errors[user] = ConnectionError("down") if user < 9 else KeyError("to")
    expected = [("builtins:ConnectionError: down", 9), ("builtins:KeyError: 'to'", 1)]
    async with cluster(3) as c:
        await c.leave(2)
        await c.enqueue(mail.using(delay=PAUSE), "delayed")
        for user in range(10):
            await c.enqueue(mail, user)
        await asyncio.sleep(20)
        assert await groups(c) == expected
        changes = (partial(c.start, 2), partial(c.kill, 0), partial(c.start, 0), partial(deploy, c, required=[]))
        for change in changes:
            await change()
            await c.settled()
            await asyncio.sleep(2)
            assert await groups(c) == expected
            assert await job_counts(c, mail) == {"retrying": 10, "blocked": 0}
        assert len(began) == 10


@simulated
async def test_a_job_is_no_longer_counted_however_its_wait_ends() -> None:
    errors.update(dict.fromkeys(("cancelled", "erased", "done", "failed"), ConnectionError("down")))
    async with cluster(1) as c:
        runs = {user: await c.enqueue(mail, user) for user in errors}
        await asyncio.sleep(20)
        assert stored_entries(c) == 4
        await runs["cancelled"].cancel()
        await c.erase(c.ref(mail.actor_class, runs["erased"].id))
        del errors["done"]
        await asyncio.sleep(2)
        assert (await job_counts(c, mail))["retrying"] == stored_entries(c) == 2
        await asyncio.sleep(PAUSE)
        assert (await job_counts(c, mail))["retrying"] == stored_entries(c) == 1
        await asyncio.sleep(PAUSE)
        assert (await job_counts(c, mail))["retrying"] == stored_entries(c) == 0
        assert await statuses(c) == ["cancelled", "done", "failed"]


@pytest.mark.parametrize("user", ["delayed", "retrying"])
@simulated
async def test_the_error_of_a_cancelled_job_is_its_cancellation(user: str) -> None:
    errors["retrying"] = ConnectionError("down")
    async with cluster(1) as c:
        run = await c.enqueue(mail.using(delay=PAUSE) if user == "delayed" else mail, user)
        await asyncio.sleep(20)
        await run.cancel()
        [found] = [found async for found in c.runs(mail)]
        assert str(found.error).startswith("ringcast.errors:RunCancelled: ")

        async def as_operator(node: Any) -> None:
            requests = node._parts.jobs.oversight.requests(mail.name)
            assert (await requests.listed({"select": {"error": "ConnectionError"}}))["runs"] == []
            [row] = (await requests.listed({"select": {"error": "RunCancelled"}}))["runs"]
            assert row["error"] == (await requests.shown(row))["failure"] == found.error
            assert (await requests.listed({"select": {"error": "runcancelled"}, "is_loose": True}))["runs"] == [row]

        await c.running[0].run(as_operator)

"""A run goes on in order after a deployment, or stops before it acts."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import (
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import (
    MODULE,
    Job,
    calls,
    forget,
    logged,
    operate,
    release,
    seen,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def changed(job: Job) -> None:
    async def offer(name: str, seconds: float) -> str:
        if release.get(name) == "add":
            await job._do("audit", 3)
        if release.get(name) == "add a wait":
            await job.context.sleep(3, name="audit")
        if release.get(name) != "drop":
            await job._do(f"ask {name}", seconds)
        else:
            job.context.is_recorded(f"ask {name}")
        return await job._do(name)

    async with asyncio.timeout(2.5):
        offers = [
            await one for one in asyncio.as_completed(map(asyncio.ensure_future, [offer("slow", 2), offer("fast", 1)]))
        ]
    await job.context.sleep(30, name="nap")
    seen.append(offers)
    await job.context.sleep(30, name="second nap")


@pytest.mark.parametrize("change", [{"fast": "add"}, {"fast": "add a wait"}, {"slow": "drop"}, {"fast": "drop"}])
@simulated()
async def test_a_release_that_adds_or_drops_a_step_keeps_the_order(change: dict[str, str]) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, changed)
        await asyncio.sleep(20)
        release.update(change)
        await asyncio.sleep(100)
        assert (seen, calls["fast"], calls["slow"], logged(c)) == ([["fast", "slow"]] * 2, 1, 1, [])


class Declined(Exception):
    pass


@story
async def declined(job: Job) -> None:
    def decline() -> None:
        raise Declined

    try:
        await job.context.step("charge", decline)
    except Declined:
        await job.context.sleep(30, name="nap")
    except Exception:
        await job._do("other branch")


@simulated()
async def test_a_run_stops_if_the_class_of_a_recorded_exception_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, declined)
        await asyncio.sleep(20)
        await c.kill(0)
        monkeypatch.delitem(globals(), "Declined")
        await c.start(0)
        await asyncio.sleep(30)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert (":Declined of the exception of its step 'charge'" in listed["error"], calls["other branch"]) == (
            True,
            0,
        )


@story
async def changed_in_both_tasks(job: Job) -> None:
    async def offer(name: str, seconds: float) -> str:
        if release.get(name) == "step":
            await job._do(f"audit {name}", 3)
        if release.get(name) == "sleep":
            await asyncio.sleep(20)
        return await job._do(name, seconds)

    offers = map(asyncio.ensure_future, [offer("first", 1), offer("second", 2), offer("third", 3)])
    winners = [await one for one in asyncio.as_completed(offers)]
    await job._do("book")
    await job.context.sleep(30, name="nap")
    seen.append(winners)


@pytest.mark.parametrize("addition", ["step", "sleep"])
@simulated()
async def test_a_replay_that_is_interrupted_between_two_insertions_keeps_the_order(addition: str) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, changed_in_both_tasks)
        await asyncio.sleep(20)
        release.update(first="step", second=addition)
        await c.until(lambda: calls["audit first"] > 0, 30, "the first insertion")
        await asyncio.sleep(4)  # The first has been saved, and the second is under way.
        await c.kill(0)
        await c.start(0)
        await c.until(lambda: bool(seen), 200, "the end")
        assert seen == [["first", "second", "third"]]

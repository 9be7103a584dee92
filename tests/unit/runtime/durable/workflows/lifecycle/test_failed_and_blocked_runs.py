"""A run that cannot go on waits for an operator or for other code."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from ringcast import (
    StepInterrupted,
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs import (
    MODULE,
    Job,
    actors,
    approval,
    calls,
    compensated,
    doomed,
    forget,
    operate,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@pytest.mark.parametrize(("command", "notes"), [("retry sent", ["broken"]), ("drop sent", [])])
@simulated()
async def test_a_run_that_fails_with_nobody_to_tell_is_put_aside(command: str, notes: list[str]) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, doomed)
        await asyncio.sleep(10)
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(10)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert (listed["method"], listed["error"].rpartition(":")[2], calls["passes"]) == ("run", " broken", 1)
        assert (await operate(c, command))["ids"] == [listed["id"]]
        await asyncio.sleep(15)
        assert (actors(c), calls["a"], await c.ref(Job, "one").notes()) == (0, 1, notes)


@story
async def grouped(job: Job) -> None:
    async def tool() -> None:
        try:
            await job._outside("once", 20)
        except StepInterrupted:
            await job.context.step("doubt", job._note, "interrupted")

    async with asyncio.TaskGroup() as group:
        for part in (job._outside("broken", failures=3), job._outside("slow", 10), tool()):
            group.create_task(part)  # type: ignore[arg-type]
        group.create_task(job.context.sleep(10, name="nap"))
    await job.context.step("close", job._note, "done")


@simulated()
async def test_a_retry_repeats_the_failed_step_of_a_task_group_and_its_siblings() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, grouped)
        await asyncio.sleep(9)
        assert len((await operate(c, "retry sent"))["ids"]) == 1
        await asyncio.sleep(20)
        assert await c.ref(Job, "one").notes() == ["interrupted", "done"]
        assert calls == {"broken": 4, "slow": 2, "once": 1, "passes": 2}


@simulated()
async def test_a_run_that_keeps_ending_its_process_is_put_aside() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, compensated)
        for tries in range(1, 7):
            await c.until(lambda: calls["long"] == tries, 30, "the step runs")  # noqa: B023
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(20)
        [listed] = (await operate(c, "unsent"))["messages"]
        assert calls["long"] == 6
        assert "does it crash the process" in listed["error"]


@simulated()
async def test_a_run_waits_for_code_that_fits_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, approval)
        await asyncio.sleep(20)
        with monkeypatch.context() as release:
            checked = "ringcast.runtime.durable.workflows.lifecycle.runner.why_not_bound"
            release.setattr(checked, Mock(return_value="it takes two now"))
            await c.ref(Job, "one").approve()
            await asyncio.sleep(1)
            [listed] = (await operate(c, "unsent"))["messages"]
            assert "do not fit its handler" in listed["error"]
            await c.leave(0)
        await c.start(0)
        await asyncio.sleep(5)
        assert (actors(c), await c.ref(Job, "one").notes()) == (1, ["approved"])

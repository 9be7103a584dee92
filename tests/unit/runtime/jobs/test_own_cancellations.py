"""A job or a step can be cancelled and timed out although its function uses cancellation itself."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from ringcast import CallTimeout, DurableActor, RunCancelled, handler, job, start
from ringcast.testing import cluster, simulated

events: list[str] = []


@pytest.fixture(autouse=True)
def _forget_events() -> None:
    events.clear()


async def fail_soon() -> None:
    await asyncio.sleep(0.1)
    raise LookupError


async def wait_after(prelude: str) -> None:
    events.append("called")
    with contextlib.suppress(ExceptionGroup, TimeoutError):
        if prelude == "task group":
            async with asyncio.TaskGroup() as group:
                group.create_task(fail_soon())
        else:
            async with asyncio.timeout(0.1):
                try:
                    await asyncio.sleep(60)
                finally:
                    await asyncio.sleep(2)
    await asyncio.sleep(4)
    events.append("went on")


@job(name="own.waiting")
async def waiting(prelude: str) -> None:
    await wait_after(prelude)


@job(name="own.limited", timeout=2)
async def limited() -> None:
    await wait_after("task group")


@job(name="own.absorbing", concurrency=1)
async def absorbing(raises: bool) -> None:
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(2)
    if raises:
        raise LookupError


class GroupedSteps(DurableActor[None]):
    @handler(resumable=True)
    async def work(self, seconds: float) -> None:
        try:
            async with asyncio.timeout(seconds):
                await self.context.step("wait", wait_after, "task group")
        except (RunCancelled, TimeoutError) as error:
            events.append(type(error).__name__)
            raise


@pytest.mark.parametrize("raises", [False, True])
@simulated
async def test_a_job_that_absorbs_its_cancellation_frees_its_slot(raises: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        first = await c.enqueue(absorbing, raises)
        await asyncio.sleep(0.3)
        assert await first.cancel()
        second = await c.enqueue(absorbing, False)
        await second.result(timeout=5)
        assert await first.status() == "cancelled"


@pytest.mark.parametrize("seconds", [0.5, 1.5])
@pytest.mark.parametrize("prelude", ["task group", "timeout"])
@simulated
async def test_a_jobs_own_cancellation_does_not_hide_that_of_its_handle(prelude: str, seconds: float) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await c.enqueue(waiting, prelude)
        await asyncio.sleep(seconds)
        assert await handle.cancel()
        await asyncio.sleep(7)
        assert (await handle.status(), events) == ("cancelled", ["called"])


@simulated
async def test_a_timeout_after_a_failed_task_group_is_one_failed_attempt() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await c.enqueue(limited)
        with pytest.raises(CallTimeout, match="within its timeout"):
            await handle.result()
        assert events == ["called"]


@pytest.mark.parametrize(
    ("seconds", "error", "status"), [(9, "RunCancelled", "cancelled"), (1, "TimeoutError", "failed")]
)
@simulated
async def test_a_workflow_sees_why_a_step_with_a_failed_task_group_ends(seconds: int, error: str, status: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await start(c.ref(GroupedSteps, 0).work, seconds)
        await asyncio.sleep(2)
        await handle.cancel()
        await asyncio.sleep(1)
        assert (await handle.status(), events) == (status, ["called", error])

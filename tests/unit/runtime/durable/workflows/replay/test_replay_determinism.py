"""A resumed run decides alike, also where asyncio uses sets, and where a timeout depends on the clock."""

from __future__ import annotations

import asyncio
import contextlib
import time
import tracemalloc
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import anyio
import pytest

from ringcast import DurableActor, Node, NodeConfig, handler, tell
from ringcast.runtime.durable.workflows.handles import starter
from ringcast.testing import cluster, simulated

calls: Counter[str] = Counter()
decisions: list[Any] = []
release: dict[str, Any] = {}
kept: list[object] = []
"""The tasks and coroutines of earlier passes, so that those of the next get other addresses."""

Story = Callable[["Job"], Awaitable[Any]]


@pytest.fixture(autouse=True)
def forget() -> None:
    for one in (calls, decisions, release, kept):
        one.clear()


async def act(name: str, seconds: float) -> str:
    calls[name] += 1
    await asyncio.sleep(seconds)
    return name


class Job(DurableActor[bool], name="replays.Job", idle_after=5):
    async def on_start(self) -> None:
        calls["activation"] += 1

    @handler(resumable=True)
    async def run(self, ballast: bytes = b"") -> None:
        decisions.append(await release["story"](self))
        await self.context.until(lambda: self.state, name="end")

    async def poke(self) -> None:
        pass

    def _do(self, name: str, seconds: float = 0.0) -> Awaitable[str]:
        return self.context.step(name, act, name, seconds)


async def replay(story: Story, **change: Any) -> None:
    """Run a story, and resume it after a release with `change`."""
    release["story"] = story
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, 1).run)
        await asyncio.sleep(200)
        release.update(change)
        await c.ref(Job, 1).poke()
        await asyncio.sleep(1)
        assert not [entry for entry in c.sim.log if entry.level in ("warning", "error")]
        assert any(entry.event.startswith("a run skips") for entry in c.sim.log) == (story is dropped_timeout)
    assert calls.pop("activation") == 2
    assert set(calls.values()) == {1}


# ---- a task that only yields ---------------------------------------------------------------------------------


@pytest.mark.parametrize("follows_a_step", [False, True])
@simulated()
async def test_a_replay_gives_no_outcome_to_other_tasks_during_a_sleep_of_zero(follows_a_step: bool) -> None:
    async def glance(job: Job) -> bool:
        if follows_a_step:
            await job._do("first")
        task = asyncio.ensure_future(job._do("slow", 3))
        await asyncio.sleep(0)
        was_done = task.done()
        await task
        return was_done

    await replay(glance)
    assert decisions == [False, False]


# ---- sets ----------------------------------------------------------------------------------------------------


def tasks_of(job: Job) -> list[asyncio.Task[str]]:
    kept.append(tasks := [asyncio.ensure_future(job._do(f"step {number}")) for number in range(20)])
    return tasks


async def done_set(job: Job) -> list[str]:
    done, _ = await asyncio.wait(tasks_of(job))
    return [task.result() for task in done]


async def completed_before(job: Job) -> list[str]:
    await asyncio.gather(*(tasks := tasks_of(job)))
    return [await one for one in asyncio.as_completed(tasks)]


async def completed_under_a_limit(job: Job) -> list[str]:
    limit = asyncio.Semaphore(2)

    async def work(number: int) -> str:
        async with limit:
            return await job._do(f"step {number}")

    kept.append(coroutines := list(map(work, range(20))))
    return [await one for one in asyncio.as_completed(coroutines)]


SETS = [done_set, completed_before, completed_under_a_limit]


@pytest.mark.parametrize("story", SETS)
@simulated()
async def test_the_sets_of_asyncio_have_the_same_order_in_each_pass(story: Story) -> None:
    await replay(story)
    assert decisions == [decisions[0]] * 2


@pytest.mark.parametrize("story", SETS)
async def test_so_they_have_with_eager_tasks(story: Story, tmp_path: Any) -> None:
    release["story"] = story
    asyncio.get_running_loop().set_task_factory(vars(asyncio)["eager_task_factory"])
    for passes, message in enumerate(("run", "poke"), 1):
        async with Node(discovery=[], store=f"sqlite:///{tmp_path}/store.db") as node:
            await tell(getattr(node.ref(Job, 1), message))
            while len(decisions) < passes:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
    assert decisions == [decisions[0]] * 2


# ---- timeouts ------------------------------------------------------------------------------------------------


async def ship_within(job: Job, limit: asyncio.Timeout) -> str:
    try:
        async with limit:
            return await job._do("ship", 50)
    except TimeoutError:
        return await job._do("refund")


async def deadline_from_before(job: Job) -> str:
    deadline = asyncio.get_running_loop().time() + 100
    await job._do("charge", 90)
    return await ship_within(job, asyncio.timeout_at(deadline))


async def longer_timeout(job: Job) -> str:
    return await ship_within(job, asyncio.timeout(3600 if release.get("is_new") else 10))


async def further_timeout(job: Job) -> str:
    async with asyncio.timeout(3600 if release.get("is_new") else None):
        return await ship_within(job, asyncio.timeout(10))


async def dropped_timeout(job: Job) -> str:
    if not release.get("is_new"):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(job._do("ask", 50), 10)
    else:
        job.context.is_recorded("ask")
    return await ship_within(job, asyncio.timeout(3600))


@pytest.mark.parametrize(
    ("story", "decision"),
    [
        (deadline_from_before, "refund"),
        (longer_timeout, "refund"),
        (further_timeout, "refund"),
        (dropped_timeout, "ship"),
    ],
)
@simulated()
async def test_a_timeout_decides_alike_although_its_delay_has_changed(story: Story, decision: str) -> None:
    await replay(story, is_new=True)
    assert decisions == [decision] * 2


async def scope_beside_a_step(job: Job) -> list[str]:
    ends: list[str] = []

    async def limited() -> None:
        try:
            with anyio.fail_after(10):
                await job._do("slow", 50)
        except TimeoutError:
            ends.append("timeout")

    async def other() -> None:
        ends.append(await job._do("other", 20))

    await asyncio.gather(limited(), other())
    return ends


@simulated()
async def test_a_cancel_scope_of_anyio_fires_at_its_place_in_each_pass() -> None:
    await replay(scope_beside_a_step)
    assert decisions == [["timeout", "other"]] * 2


@simulated()
async def test_a_cancel_scope_does_not_spin_while_its_step_waits_for_the_store() -> None:
    async def story(job: Job) -> float:
        task = asyncio.current_task()
        assert task is not None
        with anyio.move_on_after(1):
            try:
                await job._do("slow", 50)
            finally:
                calls["cancel"] = task.cancelling()
        return time.monotonic()

    release["story"] = story
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, 1).run)
        await asyncio.sleep(0.5)
        await c.degrade_store(delay=0.25)
        began = time.monotonic()
        await c.until(lambda: bool(decisions), 5, "the scope has ended")
        assert decisions[0] - began > 0.7
        assert calls["cancel"] < 5000  # without a break it would be millions


# ---- no room -------------------------------------------------------------------------------------------------


async def nothing(job: Job) -> None:
    pass


@simulated()
async def test_a_tell_without_room_for_its_run_leaves_the_actor_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starter, "RUNS_MAX", 8)
    release["story"] = nothing
    async with cluster(1, hosts=[__name__], config=NodeConfig(max_state_bytes=1024)) as c:
        for _ in range(11):
            await tell(c.ref(Job, 1).run, bytes(950))
        await asyncio.sleep(1)
        events = [entry.event for entry in c.sim.log if entry.level in ("warning", "error")]
        assert (calls["activation"], len(decisions), events) == (1, 8, ["dead letter"] * 3)


@simulated()
async def test_a_waiting_run_keeps_one_copy_of_its_arguments() -> None:
    release["story"], size = nothing, 500_000
    async with cluster(1, hosts=[__name__]) as c:
        await tell(c.ref(Job, 1).run)
        await asyncio.sleep(1)
        tracemalloc.start()
        try:
            for _ in range(10):
                await tell(c.ref(Job, 1).run, bytes(size))
            await asyncio.sleep(1)
            assert tracemalloc.get_traced_memory()[0] < 25 * size  # the store in memory has the second
        finally:
            tracemalloc.stop()
        assert len(decisions) == 11

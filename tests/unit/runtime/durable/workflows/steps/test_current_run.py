"""What `current_run()` offers to code without `self`."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import (
    ConfigError,
    RunCancelled,
    current_run,
    start,
    using,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    STORIES,
    Chat,
    forget,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def adapter(_: Chat) -> Any:
    def inside() -> Any:
        run = current_run()
        return run and [run.id, bool(run.step_id), run.try_number]

    async def never(_: Exception) -> bool:
        return False

    run: Any = current_run()
    for options in ({"timeout": 0}, {"backoff": 3}, {"retry_if": never}, {"tries": 0}):
        with pytest.raises(ConfigError, match=next(iter(options))):
            run.step("wrong", inside, **options)
    with pytest.raises(TypeError, match="cents"):
        run.step("wrong", inside, cents=3)
    with pytest.raises(RuntimeError, match="outside a step"):
        run.emit("token")
    await run.sleep(10, name="nap")
    return [run.id, await run.until(lambda: 7, name="seven"), await run.step("inside", inside)]


@simulated
async def test_code_without_self_takes_steps() -> None:
    async with cluster(1) as c:
        assert await using(c.ref(Chat, "a"), idempotency_key="k").run(adapter) == ["k", 7, ["k", True, 1]]


@story
async def stubborn(_: Chat) -> Any:
    run: Any = current_run()
    with pytest.raises(RuntimeError, match="between the steps"):
        await run.step("inside", run.numbered, "nap")
    counts: list[int] = []
    for _round in range(3):
        with contextlib.suppress(RunCancelled):
            await run.sleep(10, name=run.numbered("nap"))
        counts.append(run.cancellations)
    return [run.context.key, counts]


@simulated
async def test_an_adapter_numbers_its_steps_and_sees_a_swallowed_cancellation() -> None:
    async with cluster(1, replay=True) as c:
        run = await start(c.ref(Chat, "a").kept, stubborn)
        await asyncio.sleep(15)
        await run.cancel()
        assert await run.result() == ["a", [0, 1, 1]]
        assert [step.name for step in await run.steps()] == ["inside", "nap", "nap #2", "nap #3"]


async def in_a_library(is_declared: bool) -> None:
    run: Any = current_run()
    ended = asyncio.Event()

    async def work() -> None:
        await run.sleep(1000, name="nap")
        ended.set()

    async def events() -> AsyncIterator[bool]:
        yield await ended.wait()

    with run.self_contained() if is_declared else contextlib.nullcontext():
        task = asyncio.create_task(work())
        assert [one async for one in events()] == [True]
        await task


@pytest.mark.parametrize(("is_declared", "status"), [(True, "waiting"), (False, "running")])
@simulated
async def test_a_run_rests_beside_its_own_events_only_if_it_says_so(is_declared: bool, status: str) -> None:
    STORIES["library"] = lambda _: in_a_library(is_declared)
    async with cluster(1) as c:
        run = await start(c.ref(Chat, "a").kept, "library")
        await asyncio.sleep(60)
        assert (c.node(0).stats()["actors"], await run.status()) == (0 if is_declared else 1, status)
        await run.result()

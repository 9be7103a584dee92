"""A queued workflow is freed without the garbage collector, and whatever outlives its activation still works."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import weakref
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import DurableActor, RingcastError, handler, start
from ringcast.runtime.durable.workflows.actor_workflows import ActorWorkflows
from ringcast.runtime.durable.workflows.lifecycle.history_writer import HistoryWriter
from ringcast.runtime.durable.workflows.replay.execution import Execution
from ringcast.testing import cluster, simulated

kept: list[Any] = []


class Export(DurableActor[int], name="freed.Export"):
    @handler(resumable=True, concurrency=1)
    async def build(self) -> None:
        await self.context.step("work", asyncio.sleep, 3)

    @handler(resumable=True, concurrency=1)
    async def leak(self) -> int:
        kept.extend([self, contextvars.copy_context()])
        return await self.context.step("count", self.count)

    async def count(self) -> int:
        self.state += 1
        return self.state


class HookedExport(Export, name="freed.HookedExport"):
    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.1)


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    was_enabled = gc.isenabled()
    gc.disable()
    yield
    kept.clear()
    if was_enabled:
        gc.enable()


def track(cls: Any, monkeypatch: pytest.MonkeyPatch) -> list[weakref.ref[Any]]:
    """Return a list that gets a weak reference to each new instance of a class."""
    instances: list[weakref.ref[Any]] = []
    initialize = cls.__init__

    def record(self: object, *arguments: object) -> None:
        instances.append(weakref.ref(self))
        initialize(self, *arguments)

    monkeypatch.setattr(cls, "__init__", record)
    return instances


@pytest.mark.parametrize("cls", [Export, HookedExport])
@simulated
async def test_queued_and_finished_runs_are_freed(cls: type[Export], monkeypatch: pytest.MonkeyPatch) -> None:
    tracked = [track(part, monkeypatch) for part in (ActorWorkflows, HistoryWriter, Execution)]
    async with cluster(1) as c:
        for key in range(4):
            await start(c.ref(cls, key).build)
        await asyncio.sleep(30)
        for instances in tracked:
            assert len(instances) >= 4
            assert [one() for one in instances] == [None] * len(instances)


@simulated
async def test_a_kept_actor_and_its_context_outlive_the_activation() -> None:
    async with cluster(1) as c:
        assert await c.ref(Export, "a").leak() == 1
        await asyncio.sleep(10)
        actor, variables = kept
        assert actor.state == 1
        assert actor.context.key == "a"
        with pytest.raises(RingcastError):
            async with actor.context.turn():
                actor.state = 100

        async def late_step() -> None:
            await actor.context.step("late", actor.count)

        late = asyncio.create_task(late_step(), context=variables)
        await asyncio.wait([late])
        assert late.cancelled()
        assert await c.ref(Export, "a").leak() == 2
        assert kept[2] is not actor


@simulated
async def test_late_callbacks_of_the_engine_change_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    tracked = [track(part, monkeypatch) for part in (ActorWorkflows, Execution)]
    async with cluster(1) as c:
        run = await start(c.ref(Export, "a").build)
        await asyncio.sleep(1)
        workflows, execution = (instances[0]() for instances in tracked)
        assert workflows is not None
        assert execution is not None
        await asyncio.sleep(10)
        assert not workflows.cell.is_registered

        assert workflows.writer.save(pytest.fail, None).cancelled()
        workflows.streams.release()
        workflows.close()
        workflows.cell.cancel_timers()
        execution.scheduler.check_soon()
        execution.evict()
        await asyncio.sleep(1)
        await run.result()  # raises if a late callback has failed or cancelled the run


@simulated
async def test_a_handler_that_middleware_calls_after_the_end_of_its_run_is_cancelled() -> None:
    async def answer_first(call: Any, proceed: Any) -> Any:
        async def proceed_later() -> None:
            await asyncio.sleep(0.5)
            await proceed()

        kept.append(asyncio.create_task(proceed_later()))
        return 7

    async with cluster(1, middleware=[answer_first]) as c:
        assert await c.ref(Export, "a").leak() == 7
        await asyncio.sleep(0.6)
        assert kept[0].cancelled()

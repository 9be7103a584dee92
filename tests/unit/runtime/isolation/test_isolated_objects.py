"""The rules of `context.isolate` and `context.tasks`, in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    ActorStopped,
    CallError,
    CallTimeout,
    ChildSpec,
    CodecError,
    ConfigError,
    DurableActor,
    Labels,
    Node,
    NodeConfig,
    Supervisor,
    WorkerLost,
    handler,
    props,
    tell,
)
from ringcast.testing import ClusterNode, cluster, simulated
from tests.unit.runtime.isolation.devices import Device, Driver, device_on, until
from tests.unit.runtime.reports.office import why


def processes_of(member: ClusterNode) -> list[Any]:
    pool: Any = member.node._parts.workers.launcher.pool
    return list(pool.dedicated)


def with_device(**config: Any) -> Callable[[Callable[[Device], Awaitable[None]]], Callable[[], None]]:
    """Run a test on the loop of a simulated node, with a running actor."""

    def decorate(test: Callable[[Device], Awaitable[None]]) -> Callable[[], None]:
        async def on_node(node: Node) -> None:
            await test(await device_on(node))

        async def story() -> None:
            async with cluster(1, config=NodeConfig(**config)) as c:
                await c.node(0).run(on_node)

        return simulated(story)

    return decorate


@with_device()
async def test_calls_run_in_order_unless_they_are_cancelled_before_they_begin(device: Device) -> None:
    for seed in range(20):
        rng = random.Random(seed)
        driver = await device.context.isolate(Driver, call_timeout=3.5)
        expected: list[object] = []
        calls: list[Awaitable[object]] = []
        outcomes: list[object] = []
        free_at = 0
        for number in range(8):
            seconds = rng.randint(1, 3)
            patience = rng.randint(0, 15) + 0.5
            calls.append(asyncio.wait_for(driver.call(Driver.note, number, after=seconds), patience))
            if free_at < patience:
                expected.append(number)
                free_at += seconds
            outcomes.append(list(expected) if free_at < patience else TimeoutError)
        results = await asyncio.gather(*calls, return_exceptions=True)
        assert [type(one) if isinstance(one, Exception) else one for one in results] == outcomes
        assert await driver.call(Driver.note, "last") == [*expected, "last"]
        await driver.aclose()
    assert device.stop_reason is None


@with_device(drain_timeout=7)
async def test_only_a_cancelled_call_is_limited_by_the_drain_timeout(device: Device) -> None:
    driver = await device.context.isolate(Driver)
    await driver.call(Driver.note, 1, after=20)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(driver.call(Driver.note, 2, after=100), 1)
    began = time.monotonic()
    with pytest.raises(WorkerLost, match="drain_timeout=7 s") as raised:
        await driver.call(Driver.note, 3)
    assert raised.value.certainty is NOT_SENT
    assert time.monotonic() - began == pytest.approx(7, abs=0.1)
    await until(lambda: device.stop_reason == "failed")


@with_device()
async def test_a_stream_computes_on_request_and_is_closed_before_the_next_call(device: Device) -> None:
    driver = await device.context.isolate(Driver)
    async for number in driver.stream(Driver.count, 100):
        await driver.call(Driver.note, "between")
        if number == 1:
            break
    assert await driver.call(Driver.note, "next") == [0, "between", 1, "between", "closed", "next"]

    async with contextlib.aclosing(driver.stream(Driver.count, 100)) as numbers:
        await anext(numbers)
    assert (await driver.call(Driver.note, "next"))[-3:] == [0, "closed", "next"]

    numbers = driver.stream(Driver.count, 100, pause=2)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(anext(numbers), 1)
    assert (await driver.call(Driver.note, "next"))[-4:] == ["next", 0, "closed", "next"]


def slow_driver() -> Driver:
    time.sleep(10)
    return Driver()


@with_device()
async def test_the_timeout_applies_to_each_item_and_not_to_the_factory(device: Device) -> None:
    driver = await device.context.isolate(slow_driver, call_timeout=2)
    assert len([number async for number in driver.stream(Driver.count, 5, pause=1)]) == 5
    with pytest.raises(CallTimeout):
        await anext(driver.stream(Driver.count, 5, pause=3))
    await until(lambda: device.stop_reason == "failed")


@with_device()
async def test_a_busy_loop_does_not_time_out_a_cancelled_call_that_has_ended(device: Device) -> None:
    driver = await device.context.isolate(Driver, call_timeout=0.2)
    call = asyncio.ensure_future(driver.call(Driver.note, 1, after=0.1))
    await asyncio.sleep(0.01)
    for iteration in range(6):
        time.sleep(0.25)  # noqa: ASYNC251
        await asyncio.sleep(0)
        if iteration == 0:
            call.cancel()
    assert await driver.call(Driver.note, 2) == [1, 2]


@with_device(max_isolated=1)
async def test_only_living_processes_count_towards_the_limit(device: Device) -> None:
    with pytest.raises(ValueError, match="invalid literal"):
        await device.context.isolate(int, "x")
    driver = await device.context.isolate(Driver)
    with pytest.raises(ConfigError, match="max_isolated=1"):
        await device.context.isolate(Driver)
    await driver.aclose()
    await driver.aclose()
    with pytest.raises(WorkerLost, match="was closed"):
        await driver.call(Driver.pid)
    await device.context.isolate(Driver)
    assert device.stop_reason is None


@with_device()
async def test_wrong_arguments_are_explained(device: Device) -> None:
    context: Any = device.context
    for options in ({"call_timeout": 0}, {"call_timeout": "5"}, {"env": {"GPU": 0}}, {"env": "GPU=0"}):
        with pytest.raises(ConfigError, match=next(iter(options))):
            await context.isolate(Driver, **options)
    with pytest.raises(TypeError, match="a class or a function"):
        await context.isolate(Driver())
    with pytest.raises(TypeError, match=r"Driver\.method"):
        await (await context.isolate(Driver)).call("pid")


class Camera(Actor):
    def __init__(self, fails_to_start: bool = False) -> None:
        self.fails_to_start = fails_to_start

    async def on_start(self) -> None:
        self.driver = await self.context.isolate(Driver)
        if self.fails_to_start:
            raise OSError("no lens")

    async def expose(self, seconds: float) -> int:
        return len(await self.driver.call(Driver.note, 0, after=seconds))

    async def handle(self) -> object:
        return self.driver


@simulated
async def test_a_supervisor_restarts_an_actor_whose_idle_process_has_died() -> None:
    async with cluster(1) as c:
        camera = await c.node(0).spawn(props(Camera))
        await camera.expose(0)
        (first,) = processes_of(c.node(0))
        first.kill()
        await until(lambda: processes_of(c.node(0)) not in ([], [first]))
        assert await camera.expose(0) == 1
        with pytest.raises(CallError, match="an Isolated cannot travel"):
            await camera.handle()


@simulated
async def test_failed_starts_leave_no_process() -> None:
    async with cluster(1) as c:
        with pytest.raises((OSError, ActorStopped)):
            await (await c.node(0).spawn(props(Camera, True))).expose(0)
        await asyncio.sleep(60)
        assert not processes_of(c.node(0))


@pytest.mark.parametrize("change", ["join", "leave"])
@simulated
async def test_a_hung_process_is_gone_before_its_actor_starts_elsewhere(change: str) -> None:
    async with cluster(2, config=NodeConfig(drain_timeout=10)) as c:
        cameras = [c.node(1).ref(Camera, key) for key in range(12)]
        hung: list[Any] = []
        for camera in cameras:
            await camera.expose(0)
            hung.append((camera, c.owner(camera), processes_of(c.owner(camera))[-1]))
            await tell(camera.expose, 1000)
        changing = asyncio.ensure_future(c.add() if change == "join" else c.leave(0))
        moved: list[Any] = []
        async with asyncio.timeout(3 if change == "leave" else 13):  # A join gives running calls `drain_timeout`.
            while not moved:
                await asyncio.sleep(0.1)
                moved = [one for one in hung if (await c.node(1).locate(one[0])).id != one[1].id]
        for camera, _, process in moved:
            assert await camera.expose(0) == 1
            assert process.ended.done()
        await changing


@simulated
async def test_a_node_without_a_lease_kills_busy_objects_and_closes_idle_ones(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text("")
    async with cluster(3) as c:
        keys = [key for key in map(str, range(30)) if c.owner(c.ref(Device, key)) is c.node(0)]

        async def work(node: Node) -> None:
            idle, busy = [await device_on(node, key) for key in keys[:2]]
            idle.driver = await idle.context.isolate(Driver, log)
            driver = await busy.context.isolate(Driver)
            with pytest.raises(WorkerLost, match="has lost its lease"):
                await driver.call(Driver.note, 0, after=1000)

        working = asyncio.create_task(c.node(0).run(work))
        await asyncio.sleep(1)
        await c.partition([0], [1, 2])
        await asyncio.sleep(4.5)
        assert not processes_of(c.node(0))
        assert log.read_text().split() == ["enter", "on_stop", "exit"]
        await working


@simulated
async def test_a_lone_node_keeps_its_objects_while_its_machine_sleeps() -> None:
    async with cluster(1) as c:
        await c.ref(Camera, 1).expose(0)
        await c.suspend(0)
        await asyncio.sleep(60)
        await c.resume(0)
        await asyncio.sleep(10)
        assert await c.ref(Camera, 1).expose(0) == 2


@dataclass
class Album:
    last: Any = None


class Archive(DurableActor[Album], name="tests.isolation.Archive"):
    async def on_start(self) -> None:
        self.driver = await self.context.isolate(Driver)

    async def store_handle(self) -> None:
        self.state.last = self.driver

    async def add(self, is_rolled_back: bool) -> int:
        count = len(await self.driver.call(Driver.note, 0))
        self.state.last = count
        if is_rolled_back:
            raise ValueError
        return count

    @handler(resumable=True)
    async def in_steps(self) -> object:
        number = await self.context.step("task", lambda: self.context.tasks(retries=0).submit(len, "four"))
        return await self.context.step("call", lambda: self.driver.call(Driver.note, number))

    @handler(resumable=True)
    async def outside_steps(self) -> None:
        await self.driver.call(Driver.pid)


@simulated
async def test_an_object_outlasts_a_rollback_but_not_an_erasure() -> None:
    async with cluster(1) as c:
        archive = c.ref(Archive, 1)
        assert await archive.in_steps() == [4]
        with pytest.raises(ValueError):  # noqa: PT011
            await archive.add(True)
        with pytest.raises(CodecError):
            await archive.store_handle()
        assert await archive.add(False) == 3
        with pytest.raises(RuntimeError, match="a call of an isolated object"):
            await archive.outside_steps()
        (process,) = processes_of(c.node(0))
        await c.erase(archive)
        await until(process.ended.done)


@with_device()
async def test_an_actor_submits_tasks_without_a_node(device: Device) -> None:
    assert await device.context.tasks().map(str, [1, 2]) == ["1", "2"]
    with pytest.raises(CallTimeout):
        await device.context.tasks(timeout=1).submit(slow_driver)
    with pytest.raises(ConfigError, match="slots"):
        device.context.tasks(slots=0)


class Studio(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Camera), name="camera", on=Labels(camera="yes"))]


@pytest.mark.parametrize("seconds", [4.2, 20])
@pytest.mark.parametrize("split_brain", ["majority", "continue"])
@simulated
async def test_a_pinned_driver_returns_by_itself_after_a_partition(split_brain: str, seconds: float) -> None:
    async with cluster(1, split_brain=split_brain) as c:
        pinned = await c.add(labels={"camera": "yes"})
        for member in c.nodes:
            await (await (await member.supervise(Studio)).child("camera")).expose(0)
        await c.partition([0], [1])
        await asyncio.sleep(seconds)
        await c.heal()
        await asyncio.sleep(15)
        assert len(processes_of(pinned)) == 1


@simulated
async def test_why_shows_the_running_call() -> None:
    async with cluster(1) as c:
        await tell(c.ref(Camera, 1).expose, 3)
        await asyncio.sleep(2)
        found = await why(c.node(0), "Camera 1")
        assert ["process", "Driver, pid 0, running Driver.note for 2.0 s"] in found["lines"]

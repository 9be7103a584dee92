"""What becomes of a valve's driver when its node is cut off, with and without ``split_brain="continue"``."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    CallError,
    ChildSpec,
    Labels,
    Node,
    NodeConfig,
    RoundRobin,
    Supervisor,
    WorkerLost,
    props,
    tell,
)
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.isolation.test_isolated_objects import processes_of
from tests.unit.runtime.isolation.test_lease_gaps import export, signals

__all__ = ["signals"]

HERE = Labels(valve="yes")

events: list[tuple[str, float]] = []


def record(what: str) -> None:
    events.append((what, time.monotonic()))


def names() -> list[str]:
    return [name for name, _ in events]


def time_of(name: str) -> float:
    return next(when for what, when in events if what == name)


@pytest.fixture(autouse=True)
def _no_events() -> None:
    events.clear()


class ValveDriver:
    def __init__(self, open_seconds: float = 0, exit_seconds: float = 0) -> None:
        time.sleep(open_seconds)
        self.exit_seconds = exit_seconds

    def __enter__(self) -> None: ...

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        record("exit" if kind is None else f"exit with {kind.__name__}")
        time.sleep(self.exit_seconds)

    def work(self, seconds: float) -> None:
        time.sleep(seconds)


class Valve(Actor, placement=HERE):
    def __init__(self, exit_seconds: float = 0) -> None:
        self.exit_seconds = exit_seconds

    async def on_start(self) -> None:
        record("start")
        self.driver = await self.context.isolate(ValveDriver, 0, self.exit_seconds)
        gone: asyncio.Future[None] = cast("Any", self.driver).process.gone
        gone.add_done_callback(lambda _: record("gone"))

    async def on_stop(self, reason: str) -> None:
        with contextlib.suppress(WorkerLost):
            await self.driver.call(ValveDriver.work, 0)
            record("on_stop")

    async def dose(self, seconds: float) -> None:
        try:
            await self.driver.call(ValveDriver.work, seconds)
        except WorkerLost as error:
            record("refused" if error.certainty is NOT_SENT else "killed")
        else:
            record("dosed")

    async def dose_in_tasks(self, *durations: float) -> None:
        for seconds in durations:
            self.context.create_task(self.dose(seconds))

    async def poll(self) -> None:
        self.context.create_task(self._poll())

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(0.2)
            await self.driver.call(ValveDriver.work, 0)

    async def rest(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def open_another(self, seconds: float) -> None:
        with contextlib.suppress(WorkerLost):
            await self.context.isolate(ValveDriver, seconds)
            record("opened")

    async def slow_down_exit(self, seconds: float) -> None:
        await self.driver.call(setattr, "exit_seconds", seconds)


class Bench(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Valve), name="valve", on=HERE, shutdown=1)]


class Owner(Actor):
    """Spawns a new valve, without a name, at each start."""

    async def on_start(self) -> None:
        self.child = await self.context.spawn(props(Valve), on=HERE)

    async def valve(self) -> Valve:
        return self.child


@contextlib.asynccontextmanager
async def two_machines(mine: str = "continue", other: str = "continue", **config: Any) -> AsyncIterator[Cluster]:
    """Start a cluster whose first node has the valve."""
    async with cluster(0, config=NodeConfig(**config)) as c:
        await c.add(labels={"valve": "yes"}, split_brain=mine)
        await c.add(split_brain=other)
        await c.settled()
        yield c


async def spawn_valve(c: Cluster) -> Any:
    valve = await c.node(0).spawn(props(Valve), name="valve", on=HERE)
    await valve.rest(0)
    return valve


async def cut_off(c: Cluster) -> None:
    """Cut the other machine's power, and return when the lease has expired. It is lost two seconds later."""

    async def record_on_its_clock(node: Node) -> None:
        record("expired")

    await c.power_off(1)
    await c.until(lambda: not c.node(0).has_lease, 10, "the lease expires")
    await c.node(0).run(record_on_its_clock)


def seconds_after_loss(name: str) -> float:
    return time_of(name) - time_of("expired") - 2


@pytest.mark.parametrize("mode", ["majority", "continue"])
@simulated
async def test_a_driver_that_a_task_polls_is_exited(mode: str) -> None:
    async with two_machines(mode, mode) as c:
        await (await spawn_valve(c)).poll()
        await cut_off(c)
        await asyncio.sleep(2.5)
        assert names() == ["start", "expired", "on_stop", "exit with WorkerLost", "gone"]


@simulated
async def test_a_call_that_has_waited_for_a_suspended_process_runs_when_the_lease_returns() -> None:
    async with two_machines("majority", "majority") as c:
        valve = await spawn_valve(c)
        await valve.poll()
        await c.partition([0], [1])
        await c.until(lambda: not c.node(0).has_lease, 10, "the lease expires")
        await asyncio.sleep(0.5)
        await c.heal()
        await asyncio.sleep(10)
        await valve.dose(0)
        assert names() == ["start", "dosed"]


@simulated
async def test_a_running_call_finishes_and_waiting_ones_are_refused(signals: list[str]) -> None:
    async with two_machines() as c:
        await (await spawn_valve(c)).dose_in_tasks(6, 100)
        await cut_off(c)
        await asyncio.sleep(20)
        assert names() == ["start", "expired", "dosed", "refused", "on_stop", "exit with WorkerLost", "gone", "start"]
        assert signals == []


@pytest.mark.parametrize("kind", ["named", "keyed", "child", "unnamed child", "pool"])
@simulated
async def test_the_actor_restarts_only_when_its_process_has_ended(kind: str) -> None:
    # The stop timeout, which otherwise limits the wait for a fenced predecessor, is far shorter than the call.
    async with two_machines(drain_timeout=1) as c:
        node = c.node(0)
        valve: Any = node.ref(Valve, 1)
        if kind == "named":
            valve = await spawn_valve(c)
        elif kind == "child":
            valve = await (await node.supervise(Bench)).child("valve")
        elif kind == "unnamed child":
            valve = await (await node.spawn(props(Owner), name="owner", on=HERE)).valve()
        elif kind == "pool":
            valve = await node.pool(props(Valve), per_node=1, on=HERE, name="valves")
        await valve.slow_down_exit(4.5)
        await tell(valve.dose, 8)
        await cut_off(c)
        while names().count("start") < 2:
            with contextlib.suppress(CallError):
                await valve.rest(0)
            await asyncio.sleep(0.1)

        assert names() == ["start", "expired", "on_stop", "exit with WorkerLost", "gone", "start"]
        assert seconds_after_loss("on_stop") > 3.5
        assert time_of("gone") - time_of("on_stop") == pytest.approx(4.5, abs=0.1)
        assert events[-1][1] - time_of("gone") < 1


@pytest.mark.parametrize("survivor", [0, 1])  # The actor of one of them gets another number.
@simulated
async def test_a_pools_new_actor_waits_for_the_process_of_its_old_one(survivor: int) -> None:
    async with cluster(2, split_brain="continue", labels={"valve": "yes"}) as c:
        node = c.node(survivor)
        valves = await node.pool(props(Valve, 4.5), per_node=1, name="valves", route=RoundRobin())
        await asyncio.sleep(5)
        for _ in range(2):
            await valves.dose_in_tasks(8)
        (old,) = processes_of(node)
        await c.power_off(1 - survivor)
        await c.until(lambda: names().count("start") == 3, 30, "the pool has an actor again")
        assert old.ended.done()


@simulated
async def test_a_call_is_killed_after_five_seconds() -> None:
    async with two_machines() as c:
        await tell((await spawn_valve(c)).dose, 100)
        await cut_off(c)
        await asyncio.sleep(20)
        assert seconds_after_loss("gone") == pytest.approx(5, abs=0.2)
        assert names()[-2:] in (["gone", "start"], ["killed", "start"])


@simulated
async def test_the_cleanup_is_killed_five_seconds_after_the_call() -> None:
    async with two_machines() as c:
        valve = await spawn_valve(c)
        await valve.slow_down_exit(100)
        await tell(valve.dose, 5)
        await cut_off(c)
        await asyncio.sleep(20)
        assert time_of("gone") - time_of("dosed") == pytest.approx(5, abs=0.1)


@simulated
async def test_a_handler_that_waits_does_not_prevent_the_cleanup() -> None:
    async with two_machines() as c:
        await tell((await spawn_valve(c)).rest, 1000)
        await cut_off(c)
        await asyncio.sleep(20)
        assert names() == ["start", "expired", "on_stop", "exit with WorkerLost", "gone", "start"]


@simulated
async def test_an_object_that_is_created_meanwhile_is_exited() -> None:
    async with two_machines() as c:
        await tell((await spawn_valve(c)).open_another, 5)
        await cut_off(c)
        await asyncio.sleep(20)
        assert names().count("exit with WorkerLost") == 2
        assert "opened" not in names()
        assert len(processes_of(c.node(0))) == 1


@simulated
async def test_a_call_finishes_on_the_side_that_yields() -> None:
    async with cluster(2, split_brain="continue") as c:
        node = await c.add(labels={"valve": "yes"})
        await c.partition([0, 1], [2])
        await asyncio.sleep(20)
        await node.ref(Valve, 1).dose_in_tasks(4)
        await c.heal()
        await asyncio.sleep(20)
        assert names()[:5] == ["start", "dosed", "on_stop", "exit with WorkerLost", "gone"]


@pytest.mark.parametrize(
    ("mine", "other"), [("majority", "majority"), ("continue", "majority"), ("majority", "continue")]
)
@simulated
async def test_a_call_is_suspended_and_killed_unless_all_members_continue(
    mine: str, other: str, signals: list[str]
) -> None:
    async with two_machines(mine, other) as c:
        await tell((await spawn_valve(c)).dose, 6)
        await cut_off(c)
        await asyncio.sleep(20)
        assert signals == ["suspend"]
        assert sorted(names()) == ["expired", "gone", "killed", "start"]
        assert seconds_after_loss("gone") == pytest.approx(0, abs=0.2)


@pytest.mark.parametrize("has_left", [False, True])
@simulated
async def test_the_rule_follows_the_members_of_the_moment(has_left: bool, signals: list[str]) -> None:
    async with two_machines() as c:
        valve = await spawn_valve(c)
        await c.add(split_brain="majority")
        await c.settled()
        if has_left:
            await c.leave(2)
            await c.settled()
        else:
            await c.partition([0], [1, 2])
        await tell(valve.dose, 6)
        await cut_off(c)
        await asyncio.sleep(10)
        assert ("dosed" in names()) is has_left
        assert signals == ([] if has_left else ["suspend"])


@simulated
async def test_a_job_is_still_suspended_and_killed(signals: list[str]) -> None:
    async with cluster(1, split_brain="continue") as c:
        await c.enqueue(export)
        await asyncio.sleep(1)
        await c.add()
        await asyncio.sleep(5)
        assert len(processes_of(c.node(0))) == 1
        await cut_off(c)
        await asyncio.sleep(2.3)
        assert signals == ["suspend"]
        assert not processes_of(c.node(0))

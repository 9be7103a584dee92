"""Tasks under faults and over long times, with simulated workers."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    NOT_SENT,
    CallTimeout,
    ConfigError,
    Labels,
    Local,
    MailboxFull,
    Node,
    NodeConfig,
    NodeStopped,
    Unreachable,
    task,
)
from ringcast.runtime.tasks import api
from ringcast.runtime.tasks.peers.channels import Channels
from ringcast.testing import Cluster, cluster, simulated
from tests.simulation.task_stories import pool_of
from tests.unit.runtime.tasks import work

virtual = simulated(modules=[work.__name__])
ONE_SLOT = NodeConfig(task_slots=1, pickle=True, drain_timeout=2)


@pytest.fixture(autouse=True)
def _no_runs() -> None:  # pyright: ignore[reportUnusedFunction]
    work.runs.clear()


def on_first(c: Cluster, call: Callable[[Node], Awaitable[Any]]) -> asyncio.Task[Any]:
    async def awaited(node: Node) -> Any:
        return await call(node)

    return asyncio.create_task(c.node(0).run(awaited))


@virtual
async def test_a_killed_node_loses_no_result_and_causes_no_long_pause() -> None:
    async def timed(node: Node) -> list[tuple[int, float]]:
        return [(result, c.sim.now) async for result in node.map(work.nap, range(300))]

    async with cluster(2, config=ONE_SLOT) as c:
        mapping = on_first(c, timed)
        await c.until(lambda: len(work.runs) > 100, 2, "a third of the tasks")
        await c.kill(1)
        results, times = zip(*await mapping, strict=True)
        assert results == tuple(range(300))
        assert max(later - earlier for earlier, later in itertools.pairwise(times)) < 2


@virtual
async def test_uneven_work_is_balanced() -> None:
    async with cluster(2, config=ONE_SLOT) as c:
        for seconds, limit in (([2] + [0.02] * 99, 2.3), ([0.02] * 99 + [2], 3.3)):
            began = c.sim.now
            await on_first(c, lambda node: node.map(partial(work.nap, None), seconds))  # noqa: B023
            assert c.sim.now - began < limit


@virtual
async def test_without_retries_a_loss_fails_a_task_but_a_leave_or_a_reset_does_not() -> None:
    async with cluster(3, config=ONE_SLOT) as c:
        slow: Callable[[int], int] = partial(work.nap, seconds=1)
        mapping = on_first(c, lambda node: node.tasks(retries=0).map(slow, range(9), return_exceptions=True))
        await c.until(lambda: len(work.runs) == 3, 1, "a task on each node")
        c.sim.reset("node-0", "node-1")
        await c.leave(1)
        await asyncio.sleep(0.3)
        await c.kill(2)
        (error,) = [result for result in await mapping if isinstance(result, BaseException)]
        assert isinstance(error, Unreachable)
        assert error.certainty is MAYBE_EXECUTED
        assert sorted(work.runs) == list(range(9))


@virtual
async def test_a_node_that_is_cut_off_goes_on_and_the_others_end_its_tasks() -> None:
    async with cluster(3, config=ONE_SLOT) as c:
        mapping = on_first(c, lambda node: node.map(partial(work.nap, None), [1, 30, 30, 1, 1]))
        await c.until(lambda: len(work.runs) == 3, 1, "a task on each node")
        await c.partition([0], [1, 2])
        await c.until(lambda: not any(node.stats()["tasks_running"] for node in c.nodes), 25, "idle workers")
        assert (c.node(0).stats()["tasks_run"], mapping.done()) == (3, False)
        await c.heal()
        assert len(await mapping) == 5


@virtual
async def test_a_task_waits_for_a_suitable_node_and_a_kept_value_is_lost_with_it() -> None:
    async with cluster(2, config=NodeConfig(pickle=True, max_message_bytes=4096)) as c:
        await c.leave(1)
        making = on_first(c, lambda node: node.tasks(on=Labels(gpu="1"), slots=2, keep=True).submit(bytes, 20_000))
        await asyncio.sleep(11)
        (warning,) = [str(entry) for entry in c.sim.log if "tasks wait" in str(entry)]
        assert "slots=2 with the label gpu=1" in warning
        await c.start(1, labels={"gpu": "1"})
        kept, files = await making, pool_of(c.node(0).node).files.contents
        assert await on_first(c, lambda node: node.submit(len, kept)) == 20_000
        assert not files, "the task went to the value"
        assert await on_first(c, lambda node: node.tasks(on=Local()).map(len, [kept] * 3)) == [20_000] * 3
        assert len(files) == 1
        await c.kill(1)
        await c.settled()
        with pytest.raises(Unreachable, match="was lost"):
            await on_first(c, lambda node: kept)
        assert not files


@virtual
async def test_a_member_without_tasks_is_left_alone() -> None:
    async with cluster(2) as c:
        del c.node(1).node._parts.node_calls.rpc_handlers["tasks.deliver"]
        assert await on_first(c, lambda node: node.map(work.nap, range(20))) == list(range(20))
        assert c.node(0).node.executor().slots == 2


@virtual
async def test_retries_timeouts_and_needs() -> None:
    async def seconds_of(results: Awaitable[Any]) -> int:
        began = c.sim.now
        await results
        return round(c.sim.now - began)

    async def check(node: Node) -> None:
        assert await node.submit(work.flaky, "a", 2) == 3
        with pytest.raises(KeyError):
            await node.tasks(retries=1).submit(work.flaky, "b", 2)
        nap, wait = partial(work.nap, None), partial(work.wait, None)
        assert await seconds_of(node.tasks(timeout=1.5).map(nap, [1] * 6)) == 3
        assert await seconds_of(node.tasks(slots=2).map(nap, [1, 1])) == 2
        assert await seconds_of(node.tasks(memory=60).map(nap, [1, 1])) == 2
        assert await seconds_of(node.map(wait, [1] * 10)) == 2
        for function in (nap, wait, work.wait_twice):
            with pytest.raises(CallTimeout):
                await node.tasks(timeout=1).submit(function, 5)
        async with node._parts.tasks._started().reserve(1) as reserved:
            assert (reserved, await seconds_of(node.map(nap, [1, 1]))) == (1, 2)
        assert await seconds_of(node.map(nap, [1] * 22, progress="naps")) == 11

    async with cluster(1, config=NodeConfig(task_memory=100, async_tasks=5)) as c:
        await on_first(c, check)
        assert sum("map progress" in str(entry) for entry in c.sim.log) == 2


@virtual
async def test_a_map_follows_its_reader() -> None:
    async def endless() -> AsyncIterator[int]:
        for number in itertools.count():
            yield number

    async def failing() -> AsyncIterator[int]:
        yield 1
        raise OSError("no more")

    async def check(node: Node) -> None:
        for items in (itertools.count(), endless()):
            work.runs.clear()
            results = node.map(work.nap, items)
            await asyncio.sleep(5)
            assert len(work.runs) < 50
            assert [await anext(results) for _ in range(100)] == list(range(100))
            del results
            await asyncio.sleep(0.01)
            assert node._parts.tasks.snapshot() == []
        for results, error in (
            (node.map(work.nap, failing()), OSError),
            (node.map(work.fail_on_three, [1, 3, 4]), KeyError),
        ):
            assert await anext(results) == 1
            with pytest.raises(error):
                await anext(results)
            assert await results == []

    async with cluster(1, config=NodeConfig(task_bytes=4096)) as c:
        await on_first(c, check)


@virtual
async def test_a_leaving_submitter_completes_every_task(monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(node: Node) -> None:
        pending = [node.submit(work.nap, "done", seconds) for seconds in (1, 100, 1)]
        with pytest.raises(MailboxFull, match="map"):
            await node.submit(int)
        results = node.map(work.nap, itertools.count())
        await asyncio.sleep(0.1)
        outcomes: Any = await asyncio.gather(*pending, results, node.leave(), return_exceptions=True)
        assert [getattr(it, "certainty", it) for it in outcomes] == ["done", MAYBE_EXECUTED, NOT_SENT, NOT_SENT, None]
        with pytest.raises(NodeStopped):
            await node.submit(int)

    monkeypatch.setattr(api, "WAITING_MAX", 3)
    async with cluster(1, config=NodeConfig(drain_timeout=2)) as c:
        await on_first(c, check)


@pytest.mark.parametrize("name", ["slots", "memory", "on", "timeout", "retries", "retry_on", "keep", "expose", "other"])
def test_wrong_options_are_named(name: str) -> None:
    options: dict[str, Any] = {name: -1}
    with pytest.raises(ConfigError, match=name):
        task(**options)


@virtual
async def test_tasks_in_a_row_take_one_message_each_way(monkeypatch: pytest.MonkeyPatch) -> None:
    kinds: list[str] = []
    send = Channels.send

    def record(channels: Channels, node: str, kind: str, *fields: Any) -> None:
        kinds.append(kind)
        send(channels, node, kind, *fields)

    async def in_a_row(node: Node) -> list[int]:
        far = node.tasks(on=Labels(far="1"))
        for _ in range(3):
            await far.submit(abs, 0)
        monkeypatch.setattr(Channels, "send", record)
        return [await far.submit(abs, -number) for number in range(10)]

    async with cluster(3, config=ONE_SLOT) as c:
        for number in (1, 2):
            await c.leave(number)
            await c.start(number, labels={"far": "1"})
        assert await on_first(c, in_a_row) == list(range(10))
        assert kinds == ["follow_up", "report"] * 10


@virtual
@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("fate", ["is busy", "leaves", "is killed"])
async def test_the_next_task_does_not_depend_on_the_node_of_the_last(fate: str, retries: int) -> None:
    async with cluster(3, config=ONE_SLOT) as c:
        for number in (1, 2):
            await c.leave(number)
            await c.start(number, labels={"far": "1"})
        await on_first(c, lambda node: node.tasks(on=Labels(far="1")).submit(abs, 0))
        last = next(number for number in (1, 2) if c.node(number).stats()["tasks_run"])

        async def occupy(node: Node) -> None:
            await node.tasks(on=Local()).submit(work.nap, None, 5)

        faults = {
            "is busy": lambda: c.node(last).run(occupy),
            "leaves": lambda: c.leave(last),
            "is killed": lambda: c.kill(last),
        }
        fault = asyncio.ensure_future(faults[fate]())
        await asyncio.sleep(0.01)
        began = c.sim.now
        assert await on_first(c, lambda node: node.tasks(on=Labels(far="1"), retries=retries).submit(abs, -7)) == 7
        assert c.sim.now - began < (2 if fate == "is killed" and retries else 0.1)
        await fault

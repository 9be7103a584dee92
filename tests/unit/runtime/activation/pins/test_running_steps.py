"""A join waits for the steps that are running, within their limits, and for nothing else of a workflow."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from ringcast import Backoff, DurableActor, Node, NodeConfig, handler, start, tell
from ringcast.testing import Cluster, cluster, simulated

DRAIN_TIMEOUT = 8

starts: list[str] = []
"""The node on which each attempt of a step has started."""


async def work(node: str, seconds: float) -> None:
    starts.append(node)
    await asyncio.sleep(seconds)


class Task(DurableActor[None], name="running_steps.Task"):
    @handler(resumable=True)
    async def plain(self, lengths: list[float], limit: float | None = None) -> None:
        await self._steps(lengths, limit)

    @handler(resumable=True, concurrency=5)
    async def job(self, lengths: list[float], limit: float | None = None) -> None:
        await self._steps(lengths, limit)

    @handler(resumable=True, timeout=600)
    async def timed(self, lengths: list[float], limit: float | None = None) -> None:
        await self._steps(lengths, limit)

    async def _steps(self, lengths: list[float], limit: float | None) -> None:
        for number, seconds in enumerate(lengths):
            await self.context.step(f"work {number}", work, self.context.node_id, seconds, timeout=limit)

    @handler(resumable=True)
    async def methods(self) -> None:
        await asyncio.gather(*(self.context.step(f"method {number}", self.call, 5) for number in range(4)))

    @handler(resumable=True)
    async def retry(self) -> None:
        await self.context.step("fail", int, "no number", tries=2, backoff=Backoff(first=25), timeout=600)

    @handler(resumable=True)
    async def parent(self) -> None:
        await self.context.step("child", self.context.ref(Task, "child").plain, [6.0], None, timeout=600)

    async def call(self, seconds: float) -> None:
        await work(self.context.node_id, seconds)

    async def stay(self) -> None:
        await self.context.keep_running()

    async def where(self) -> str:
        return self.context.node_id


@contextlib.asynccontextmanager
async def before_join() -> AsyncGenerator[tuple[Cluster, Any]]:
    """Yield a cluster in which only node 0 runs, and an actor that belongs to node 1 once that has started."""
    starts.clear()
    async with cluster(2, hosts=[__name__], data_dir="/data", config=NodeConfig(drain_timeout=DRAIN_TIMEOUT)) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Task, key)) is c.node(1))
        await c.leave(1)
        await c.settled()
        yield c, c.ref(Task, key)


async def join(c: Cluster) -> None:
    await asyncio.sleep(1)
    await c.start(1)
    await asyncio.sleep(0.5)


@pytest.mark.parametrize(
    ("name", "seconds", "limit", "nodes"),
    [
        ("plain", 7, None, [0]),
        ("plain", 16, None, [0, 1]),
        ("plain", 16, 20, [0]),
        ("job", 16, None, [0]),
        ("timed", 16, None, [0]),
    ],
)
@simulated
async def test_a_step_gets_its_limit(name: str, seconds: float, limit: float | None, nodes: list[int]) -> None:
    async with before_join() as (c, task):
        run = await start(getattr(task, name), [seconds], limit)
        await join(c)
        await run.result()
        assert starts == [c.node(number).id for number in nodes]


@simulated
async def test_the_actor_keeps_working_and_moves_between_two_steps() -> None:
    async with before_join() as (c, task):
        run = await start(task.plain, [7, 1])
        await join(c)
        async with asyncio.timeout(1):
            assert await task.where() == c.node(0).id
            await task.plain([0.1, 0.1])
        await run.result()
        assert starts == [c.node(number).id for number in (0, 0, 0, 1)]


@simulated
async def test_an_ask_without_a_key_gets_its_answer() -> None:
    async with before_join() as (c, task):
        asking = asyncio.ensure_future(task.plain([5, 5, 5]))
        await join(c)
        await asyncio.sleep(5)
        async with asyncio.timeout(1):
            assert await task.where() == c.node(0).id
        await asking
        assert starts == [c.node(0).id] * 3


@simulated
async def test_methods_lose_no_time_by_waiting_for_each_other() -> None:
    async with before_join() as (c, task):
        run = await start(task.methods)
        await join(c)
        await run.result()
        assert len(starts) == 4


@pytest.mark.parametrize("name", ["retry", "parent"])
@simulated
async def test_a_step_that_only_waits_delays_nothing(name: str) -> None:
    async with before_join() as (c, task):
        await start(getattr(task, name))
        await join(c)
        async with asyncio.timeout(1):
            assert await task.where() == c.node(1).id


@simulated
async def test_no_further_step_starts_once_the_old_node_leaves() -> None:
    async with before_join() as (c, task):
        # The steps of these runs overlap, so that one is running at every moment.
        await start(task.plain, [5, 5, 5, 5])
        await start(task.plain, [7, 5, 5, 5])
        await join(c)
        await c.leave(0)
        await asyncio.sleep(20)
        assert len(starts) == 8
        assert starts[2:] == [c.node(1).id] * 6


@simulated
async def test_waiting_messages_survive_the_kill_of_a_leaving_node() -> None:
    starts.clear()
    async with cluster(3, hosts=[__name__], config=NodeConfig(drain_timeout=DRAIN_TIMEOUT)) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Task, key)) is c.node(2))

        async def tell_and_ask(node: Node) -> str:
            await tell(node.ref(Task, key).call, 0)
            return await node.ref(Task, key).where()

        run = await start(c.ref(Task, key).plain, [3])
        await c.until(lambda: bool(starts), 1, "the step's start")
        leaving = asyncio.create_task(c.leave(2))
        await asyncio.sleep(0.5)
        calling = asyncio.create_task(c.node(0).run(tell_and_ask))
        await asyncio.sleep(1)
        await c.kill(2)
        await asyncio.gather(leaving, return_exceptions=True)

        new_owner = await calling
        await run.result()
        assert starts[1:] == [new_owner, new_owner], "the tell and the repeated step"


@simulated
async def test_an_actor_that_keeps_running_finishes_its_step() -> None:
    async with before_join() as (c, task):
        await task.stay()
        await start(task.plain, [7])
        await join(c)
        await c.leave(0)
        await asyncio.sleep(5)
        assert [run.status async for run in c.runs(Task)] == ["done"]
        assert len(starts) == 1


@simulated
async def test_a_plain_call_finishes_too() -> None:
    async with before_join() as (c, task):
        asking = asyncio.ensure_future(task.call(7))
        await join(c)
        await asking

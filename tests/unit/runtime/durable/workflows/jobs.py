"""A job whose workflow is whatever story a test names, and a till that its steps can ask."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from ringcast import (
    Actor,
    At,
    DurableActor,
    RunCancelled,
    StepInterrupted,
    handler,
    stored_list,
)
from ringcast.testing import Cluster, ClusterNode

MODULE = __name__
calls: Counter[str] = Counter()
ids: dict[str, set[str | None]] = {}
seen: list[Any] = []
tenant: ContextVar[str] = ContextVar("tenant")


def forget() -> None:
    """Clear what the last test has left."""
    for table in (calls, ids, seen):
        table.clear()


class CarrierError(Exception):
    pass


@dataclass
class State:
    is_approved: bool = False
    notes: list[str] = field(default_factory=list[str])


class Till(DurableActor[int], name="runs.Till"):
    async def add(self, amount: int) -> int:
        await asyncio.sleep(1)
        self.state += amount
        return self.state

    async def bloat(self) -> None:
        self.state = bytes(1 << 24)  # type: ignore[assignment]

    async def add_at_last(self, amount: int) -> int:
        calls["till"] += 1
        if calls["till"] < 3:
            raise CarrierError("not yet")
        return await self.add(amount)


class Job(DurableActor[State], name="runs.Job", idle_after=5):
    """Runs whatever story a test names."""

    lines = stored_list(str)

    @handler(resumable=True)
    async def run(self, story: str) -> Any:
        calls["passes"] += 1
        return await STORIES[story](self)

    async def approve(self) -> None:
        self.state.is_approved = True

    async def abort(self, is_rolled_back: bool = False) -> int:
        count = self.context.cancel(self.run)
        if is_rolled_back:
            raise ValueError
        return count

    async def notes(self) -> list[str]:
        return self.state.notes

    async def start_by(self, way: str, story: str) -> None:
        if way == "send":
            await self.context.send(self.run, story)
        else:
            await self.context.remind("start", At.after(60), self.run, story)

    def _note(self, text: str) -> None:
        self.state.notes.append(text)
        if text == "bad":
            raise CarrierError(text)

    def _outside(self, name: str, seconds: float = 0.0, failures: int = 0) -> Awaitable[str]:
        async def call() -> str:
            calls[name] += 1
            ids.setdefault(name, set()).add(self.context.message_id)
            await asyncio.sleep(seconds)
            if calls[name] <= failures:
                raise CarrierError(name)
            return name

        return self.context.step(name, call, tries=3, once=name == "once")


STORIES: dict[str, Callable[[Job], Awaitable[Any]]] = {}


def story(function: Callable[[Job], Awaitable[Any]]) -> str:
    STORIES[function.__name__] = function
    return function.__name__


@story
async def approval(job: Job) -> str:
    await asyncio.gather(job._outside("a"), job._outside("b"))
    is_approved = await job.context.until(lambda: job.state.is_approved, timedelta(days=3), name="approval")
    await job.context.step("close", job._note, outcome := "approved" if is_approved else "expired")
    return outcome


def other(c: Cluster, node: ClusterNode) -> ClusterNode:
    return next(one for one in c.running if one is not node)


def logged(c: Cluster, level: str = "error") -> list[str]:
    return [entry.event for entry in c.sim.log if entry.level == level]


def actors(c: Cluster) -> float:
    return sum(node.stats()["actors"] for node in c.running)


async def operate(c: Cluster, what: str, ids: list[str] | None = None) -> dict[str, Any]:
    return await c.node(0).run(lambda node: node._parts.durable.unsent.answer(what, ids))


@story
async def slow(job: Job) -> None:
    try:
        await job._outside("slow", 5)
        await job._outside("once", 5)
    except StepInterrupted:
        await job.context.step("doubt", job._note, "interrupted")
    else:
        await job.context.step("close", job._note, "done")


@story
async def compensated(job: Job) -> None:
    try:
        await asyncio.gather(job._outside("long", 500), job.context.sleep(500, name="nap"))
    except RunCancelled:
        await job._outside("undo", 5)
        await job.context.step("close", job._note, "undone")
        raise


class Plain(Actor, name="runs.Plain"):
    async def step(self) -> None:
        context: Any = self.context
        await context.step("a", int)


@story
async def doomed(job: Job) -> None:
    await job._outside("a")
    await job.context.step("close", job._note, await job._outside("broken", failures=3))


@story
async def long(job: Job) -> int:
    total = sum([await job.context.step(f"step {n}", int, n) for n in range(300)])
    await job.context.sleep(30, name="nap")
    await job.context.step("close", job._note, f"{total} for {tenant.get()}")
    return total

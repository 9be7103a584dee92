"""A job whose workflow is whatever story a test names, and the durable and plain actors that it calls."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast import (
    Actor,
    DurableActor,
    handler,
    stored_list,
)
from ringcast.testing import Cluster

MODULE = __name__
calls: Counter[str] = Counter()
seen: list[Any] = []
release: dict[str, Any] = {}
STORIES: dict[str, Callable[[Job], Awaitable[Any]]] = {}


def forget() -> None:
    """Clear what the last test has left."""
    for one in (calls, seen, release):
        one.clear()


def story(function: Callable[[Job], Awaitable[Any]]) -> str:
    STORIES[function.__name__] = function
    return function.__name__


class CarrierError(Exception):
    pass


async def act(name: str, seconds: float = 0.0, failures: int = 0) -> str:
    calls[name] += 1
    await asyncio.sleep(seconds)
    if calls[name] <= failures:
        raise CarrierError(name)
    return name


class Job(DurableActor[list[str]], name="promises.Job", idle_after=5, expose=True):
    lines = stored_list(str)

    async def on_start(self) -> None:
        calls["activations"] += 1

    @handler(resumable=True)
    async def run(self, story: str, ballast: bytes = b"") -> Any:
        return await STORIES[story](self)

    async def note(self, text: str) -> None:
        self.state.append(text)

    async def abort(self) -> int:
        return self.context.cancel(self.run)

    async def order(self, story: str) -> None:
        await self.context.send(self.note, "before")
        await self.context.send(self.run, story)
        await self.context.send(self.note, "after")

    @handler(background=True)
    async def peek(self) -> str:
        return "here"

    def _do(self, name: str, seconds: float = 0.0, failures: int = 0, **options: Any) -> Awaitable[str]:
        return self.context.step(name, act, name, seconds, failures, **options)

    async def _append(self) -> None:
        await self.lines.append("line")

    async def _hang(self) -> None:
        await asyncio.sleep(1000)


class Account(DurableActor[int], name="promises.Account"):
    async def add(self, amount: int) -> None:
        self.state += amount

    async def mail(self) -> None:
        await act("mail", 2)

    async def slow(self) -> str:
        await act("slow", 35)
        return await self.context.ref(Plain, 1).call()


class Plain(Actor, name="promises.Plain"):
    async def call(self, seconds: float = 0.0) -> str:
        return await act("plain", seconds)


def logged(c: Cluster, level: str = "error") -> list[str]:
    return [entry.event for entry in c.sim.log if entry.level == level]


def total(c: Cluster, count: str) -> float:
    return sum(node.stats()[count] for node in c.running)


async def operate(c: Cluster, what: str, ids: list[str] | None = None) -> dict[str, Any]:
    return await c.node(0).run(lambda node: node._parts.durable.unsent.answer(what, ids))


async def notes(c: Cluster, key: Any = "one") -> list[str] | None:
    return await c.read(c.ref(Job, key))


@story
async def deposit(job: Job) -> None:
    await job.context.step("add", job.context.ref(Account, "all").add, 1)
    await job.context.step("close", job.note, "done")


class Narrow(Job, name="promises.Narrow", mailbox=10): ...

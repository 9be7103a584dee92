"""A chat whose workflows are whatever story a test names, with a handler for each kind of `overlap`."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from ringcast import (
    Credential,
    Cron,
    DurableActor,
    current_run,
    handler,
    index,
)
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.secret import Secret
from ringcast.testing import Cluster
from ringcast.types import RunEvent

MODULE = __name__
calls: Counter[str] = Counter()
seen: list[Any] = []
STORIES: dict[str, Callable[[Chat], Awaitable[Any]]] = {}


def forget() -> None:
    """Clear what the last test has left."""
    calls.clear()
    seen.clear()


def story(function: Callable[[Chat], Awaitable[Any]]) -> str:
    STORIES[function.__name__] = function
    return function.__name__


class BusyError(Exception):
    pass


async def act(name: str, seconds: float = 0.0, failures: int = 0) -> str:
    calls[name] += 1
    await asyncio.sleep(seconds)
    if calls[name] <= failures:
        raise BusyError(name)
    return name


async def speak(name: str, count: int, failures: int = 0) -> None:
    run = current_run()
    assert run is not None
    calls[name] += 1
    for number in range(count):
        run.emit(f"{name}{number}")
        await asyncio.sleep(1)
    if calls[name] <= failures:
        raise BusyError(name)


class Chat(DurableActor[list[Any]], name="handles.Chat", idle_after=5, expose=True):
    by_length = index(len, expose=False)

    async def on_start(self) -> None:
        calls["activations"] += 1

    @handler(resumable=True)
    async def run(self, story: str) -> Any:
        return await STORIES[story](self)

    @handler(resumable=True, keep=timedelta(days=30))
    async def kept(self, story: str) -> Any:
        return await STORIES[story](self)

    @handler(resumable=True, overlap="queue")
    async def queued(self, name: str, failures: int = 0) -> str:
        return await self._turn(name, failures)

    @handler(resumable=True, overlap="replace")
    async def replaced(self, name: str) -> str:
        return await self._turn(name)

    @handler(resumable=True, overlap="skip")
    async def skipped(self, name: str, seconds: float = 60, failures: int = 0) -> str:
        return await self._turn(name, failures, seconds)

    @handler(resumable=True, expose=False)
    async def closed(self) -> None:
        pass

    async def _turn(self, name: str, failures: int = 0, seconds: float = 60) -> str:
        await self.context.step("begin", self._note, f"+{name}")
        try:
            await self.context.sleep(seconds, name="nap")
            return await self.context.step("act", act, name, 0, failures)
        finally:
            await self.context.step("tidy", act, "tidy", 1)
            await self.context.step("end", self._note, f"-{name}")

    def _note(self, what: Any) -> None:
        self.state.append(what)

    async def note(self, what: Any) -> None:
        self.state.append(what)

    async def notes(self) -> list[Any]:
        return self.state

    async def stop(self, children: bool) -> int:
        return self.context.cancel(self.run, children=children)

    async def schedule(self) -> None:
        await self.context.remind("tick", Cron("* * * * *"), self.skipped, "tick", 150)


class Visit(DurableActor[int], name="handles.Visit", idle_after=5, expire_after=3600):
    @handler(resumable=True, keep=timedelta(days=2))
    async def count(self) -> int:
        return await self.context.step("add", self._add)

    def _add(self) -> int:
        self.state += 1
        return self.state


def aside(c: Cluster, key: str = "a") -> Chat:
    """Return a ref that goes through a node which does not own its actor."""
    return next(node for node in c.running if node is not c.owner(c.ref(Chat, key))).ref(Chat, key)


def credential(name: str) -> Credential:
    return issue(Secret.parse(SECRET, "secret"), "simulated", "client", name, now=time.time(), ttl=600)


def shown(events: list[RunEvent]) -> dict[str, list[Any]]:
    page: dict[str, list[Any]] = {}
    for event in events:
        page[event.step] = [] if event.is_restart else [*page.get(event.step, ()), event.item]
    return page


async def listed(c: Cluster, *args: Any, **options: Any) -> list[tuple[Any, str, str]]:
    return [(one.key, one.id, one.status) async for one in c.runs(Chat, *args, **options)]


def stored_items(c: Cluster) -> list[str]:
    items: dict[str, Any] = c.sim.store._items
    return [key for held in items.values() for key, _ in held.page(None, 10_000) if key[0] in "=!p"]


@story
async def slow(chat: Chat) -> str:
    await chat.context.step("one", act, "one", 5)
    await chat.context.sleep(100, name="nap")
    return await chat.context.step("two", act, "two")


@story
async def quick(chat: Chat) -> str:
    return await chat.context.step("one", act, "one")


@story
async def chatter(chat: Chat) -> None:
    step = chat.context.step
    await step("a", speak, "a", 3)
    await asyncio.gather(step("b", speak, "b", 4, 1, tries=2), step("c", speak, "c", 6))
    await step("d", speak, "d", 3)


WHOLE = {name: [f"{name}{number}" for number in range(count)] for name, count in zip("abcd", (3, 4, 6, 3), strict=True)}

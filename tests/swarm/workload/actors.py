"""The actors that take the workload's messages. They note each start, turn and end in the record."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from ringcast import (
    Actor,
    At,
    Backoff,
    Call,
    ChildSpec,
    Context,
    DurableActor,
    Every,
    Fatal,
    OneForAll,
    OneForOne,
    Proceed,
    RestForOne,
    Supervisor,
    handler,
    props,
    provided,
    tell,
)

from ..record import Life, Name, Operation, Run, record
from . import traces

QUICK = Backoff(0.05, limit=0.5)
TIRELESS = OneForOne(max_restarts=10_000, backoff=QUICK)

Reply = tuple[int, bytes]
Item = tuple[int, int, bytes]


class Planned(Exception):
    """An exception that the workload raises on purpose."""


class PlannedFatal(Fatal):
    """The same, and it fails the actor."""


call_id: ContextVar[int | None] = ContextVar("call_id", default=None)


def carry_id(operation: Operation) -> None:
    """Let what the running task sends next carry an operation's id."""
    if "carry" in record.on:
        call_id.set(operation.id)


async def count_runs(call: Call, proceed: Proceed) -> Any:
    """The nodes' middleware."""
    if call.method in ("work", "work_until_cancelled", "read", "feed", "hold"):
        record.calls[call.args[0]].wrapped += 1
    return await proceed()


@asynccontextmanager
async def _resource(life: Life) -> AsyncIterator[None]:
    task, life.resource = asyncio.current_task(), "still entered"
    try:
        yield
    finally:
        life.resource = "exited" if asyncio.current_task() is task else "exited in another task"


class Recording:
    """The hooks and handlers that plain and durable actors share."""

    context: Context
    _life: Life

    async def on_start(self) -> None:
        self._life = Life(Name(type(self).__name__, self.context.key), record.here(), record.now)
        record.lives.append(self._life)
        if "enter" in record.on:
            await self.context.enter(_resource(self._life))
        if "hooks" in record.on:
            await asyncio.sleep(0.03)

    async def on_stop(self, reason: str) -> None:
        self._life.stopped = record.now
        if self._life.resource == "exited":
            self._life.resource = "exited before on_stop"
        if "hooks" in record.on:
            await asyncio.sleep(0.1)

    async def on_terminated(self, ref: Any, reason: str) -> None:
        (victim,) = re.findall(r"victim-\d+", repr(ref))
        record.victims[victim].notices[self._life.name].append((record.now, reason))

    @handler(expose=True)
    async def work(self, id: int, seconds: float, payload: bytes) -> Reply:
        return await self._turn(id, seconds, payload)

    @handler(expose=True, cancellable=True)
    async def work_until_cancelled(self, id: int, seconds: float, payload: bytes) -> Reply:
        return await self._turn(id, seconds, payload)

    @handler(expose=True, read_only=True)
    async def read(self, id: int, seconds: float, payload: bytes) -> Reply:
        life = self._life
        self._ran(id, payload, is_alone=not life.writers)
        life.readers += 1
        try:
            await asyncio.sleep(seconds)
        finally:
            life.readers -= 1
        return id, payload

    @handler(expose=True, read_only=True)
    async def feed(self, id: int, count: int, gap: float, size: int) -> AsyncIterator[Item]:
        self._ran(id, b"", is_alone=True)
        generators = record.calls[id].generators
        generators.append(self._life.process)
        try:
            for number in range(count):
                yield id, number, bytes(size if number % 9 == 4 else 0)
                if gap:
                    await asyncio.sleep(gap)
        finally:
            generators.remove(self._life.process)

    @handler(expose=True)
    async def ping(self) -> None: ...

    async def follow(self, ref: Any) -> None:
        await self._watch(ref)

    async def _watch(self, ref: Any) -> None:
        await self.context.watch(ref)

    def _ran(self, id: int, payload: bytes, *, is_alone: bool) -> None:
        call, life = record.calls[id], self._life
        is_intact, is_after_stop = payload == call.payload, life.stopped is not None
        step = next(record.steps)
        call.runs.append(Run(step, record.now, life, is_intact, is_alone, is_after_stop, call_id.get(), traces.seen()))
        record.worked()

    async def _turn(self, id: int, seconds: float, payload: bytes) -> Reply:
        life = self._life
        self._ran(id, payload, is_alone=not life.writers and not life.readers)
        life.writers += 1
        try:
            if seconds:
                await asyncio.sleep(seconds)
        finally:
            life.writers -= 1
        if record.calls[id].fails:
            raise (PlannedFatal if id % 2 else Planned)(id)
        return id, payload if id % 2 else b""


class Plain(Recording, Actor, supervision=TIRELESS):
    @handler(expose=True)
    async def hold(self, id: int, count: int, gap: float, size: int) -> AsyncGenerator[Item]:
        """Like `feed`, but it holds the turn."""
        life = self._life
        self._ran(id, b"", is_alone=not life.writers and not life.readers)
        life.writers += 1
        try:
            for number in range(count):
                yield id, number, bytes(size if number % 9 == 4 else 0)
                if gap:
                    await asyncio.sleep(gap)
        finally:
            life.writers -= 1


class Tiny(Plain, mailbox=2): ...


class Sleepy(Plain, idle_after=0.2, mailbox=20): ...


@dataclass
class Tool:
    """What a node provides."""

    process: str
    is_open: bool = True


@asynccontextmanager
async def open_tool() -> AsyncIterator[Tool]:
    yield (tool := Tool(record.here()))
    tool.is_open = False


class Needy(Plain):
    tool = provided(Tool)

    async def on_start(self) -> None:
        await super().on_start()
        self._use_tool("on_start")

    async def on_stop(self, reason: str) -> None:
        await super().on_stop(reason)
        self._use_tool("on_stop")

    def _use_tool(self, when: str) -> None:
        if self.tool != Tool(self._life.process):
            self._life.dependency_fault = f"{when} got {self.tool}"


class Watched(Plain): ...


class Watcher(Plain, idle_after=1.0): ...


class Sink(Plain, mailbox=5):
    """Takes what durable turns tell."""

    async def passed_on(self, id: int, payload: bytes) -> None:
        record.calls[id].passed_on += 1
        record.worked()
        if "slow" in record.on:
            await asyncio.sleep(0.002)


@dataclass
class Book:
    """The ids of the calls whose turns, and whose reminders' turns, were saved."""

    worked: list[int] = field(default_factory=list[int])
    reminded: list[int] = field(default_factory=list[int])
    marks: list[str] = field(default_factory=list[str])
    """What the turns of background calls have saved."""


class Saved(Recording, DurableActor[Book], supervision=TIRELESS):
    async def _turn(self, id: int, seconds: float, payload: bytes) -> Reply:
        call = record.calls[id]
        self.state.worked.append(id)
        if call.passes_on:
            await tell(self.context.ref(Sink, id % 2).passed_on, id, payload)
        if call.reminds:
            call.is_misdated = max(record.date_steps(record.now, record.now), default=0) > 0
            await self.context.remind(f"about-{id}", At(time.time() + id % 5), self.reminded, id)
        return await super()._turn(id, seconds, payload)

    async def reminded(self, id: int) -> None:
        self.state.reminded.append(id)

    async def wind_up(self) -> None:
        await self.context.remind("tick", Every(2.0), self.tick)

    async def tick(self) -> None:
        record.ticks[self._life.name] = record.now

    @handler(read_only=True)
    async def book(self) -> tuple[list[int], list[int]]:
        return self.state.worked, self.state.reminded


class SavedTiny(Saved, mailbox=2): ...


class SavedSleepy(Saved, idle_after=0.2): ...


class SavedShared(Saved, shares_commit=True): ...


class SavedSharedSleepy(SavedShared, idle_after=0.2, mailbox=20): ...


class SavedWatched(Saved): ...


class SavedWatcher(Saved, idle_after=1.0): ...


class Child(Plain, mailbox=30):
    """A leaf of the supervision tree. Its timer shows that it runs."""

    async def on_start(self) -> None:
        await super().on_start()
        self.context.every(1.0, self.beat)

    async def beat(self) -> None:
        self._life.beat = record.now


class Sign(Actor):
    """Is only ever spawned, and each process asks for it with other arguments."""

    def __init__(self, process: str | None = None) -> None:
        self._process = process

    async def process(self) -> str | None:
        return self._process


class All(Supervisor, supervision=OneForAll(max_restarts=10_000, backoff=QUICK, restart_on_loss=True)):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Child), name=f"all{number}") for number in range(2)]


class Rest(Supervisor, supervision=RestForOne(max_restarts=3, within=2, backoff=QUICK)):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Child), name=f"rest{number}") for number in range(2)]


class Top(Supervisor, supervision=TIRELESS):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Child), name="top0"), ChildSpec(props(All)), ChildSpec(props(Rest))]


LEAVES = ("top0", "all0", "all1", "rest0", "rest1")

"""Actors, jobs and isolated objects for the tests of `own_node`, and the places in which blocking code can run."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from ringcast import (
    Actor,
    ChildSpec,
    DurableActor,
    Node,
    NodeConfig,
    Supervisor,
    handler,
    index,
    job,
    props,
)
from tests.unit.runtime.places import new_cluster

TENANT: ContextVar[str] = ContextVar("tenant", default="nobody")


class Notes(Actor):
    """Exposes nothing to clients."""

    def __init__(self) -> None:
        self.lines: list[object] = []
        self.open_waits = 0
        self.open_streams = 0
        self.gate = asyncio.Event()

    async def add(self, line: object) -> int:
        self.lines.append(line)
        return len(self.lines)

    async def read(self) -> list[object]:
        return self.lines

    async def echo(self, value: object) -> object:
        return value

    async def fail(self) -> None:
        raise KeyError("no such note")

    async def tenant(self) -> str:
        return TENANT.get()

    async def caller_name(self) -> str | None:
        caller = self.context.caller
        return None if caller is None else caller.name

    async def add_to(self, other: Notes, line: object) -> int:
        return await other.add(line)

    @handler(background=True, cancellable=True)
    async def wait(self) -> str:
        self.open_waits += 1
        try:
            await self.gate.wait()
        finally:
            self.open_waits -= 1
        return "open"

    async def open_gate(self) -> None:
        self.gate.set()

    @handler(background=True)
    async def count(self, stop: int = 1 << 60) -> AsyncIterator[int]:
        self.open_streams += 1
        try:
            for number in range(stop):
                yield number
        finally:
            self.open_streams -= 1

    async def open(self) -> tuple[int, int]:
        return self.open_waits, self.open_streams


@dataclass
class Stock:
    shelf: str = ""


class Article(DurableActor[Stock]):
    by_shelf = index(lambda stock: stock.shelf)

    async def put_on(self, shelf: str) -> None:
        self.state.shelf = shelf

    @handler(resumable=True)
    async def order(self, count: int) -> int:
        return await self.context.step("double", self._double, count)

    async def _double(self, count: int) -> int:
        return 2 * count


class Office(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Notes), name="desk")]


def _call_code[R](_object: object, code: Callable[..., R], *args: object) -> R:
    return code(*args)


class Owner(Actor):
    """Runs any function in its isolated object."""

    async def on_start(self) -> None:
        self.lines: list[object] = []
        self.isolated = await self.context.isolate(object)

    async def run(self, name: str, *args: object) -> Any:
        return await self.isolated.call(_call_code, CODE[name], *args)

    async def add(self, line: object) -> None:
        self.lines.append(line)

    async def read(self) -> list[object]:
        return self.lines


CODE: dict[str, Callable[..., Any]] = {}
"""The functions with `blocking`. A job's arguments are stored, so it gets a function's name."""


def blocking[R](function: Callable[..., R]) -> Callable[..., R]:
    """Register a function, so that `run_in` can run it."""
    CODE[f"{function.__module__}:{function.__name__}"] = function
    return function


def name_of(function: Callable[..., object]) -> str:
    return f"{function.__module__}:{function.__name__}"


def _run_named(name: str, args: list[object]) -> Any:
    __import__(name.partition(":")[0])
    return CODE[name](*args)


@job(tries=1)
def any_code(name: str, args: list[object]) -> Any:
    return _run_named(name, args)


@job(tries=1, timeout=1)
def brief_code(name: str, args: list[object]) -> Any:
    return _run_named(name, args)


@job
def square(number: int) -> int:
    return number * number


PLACES = ("job", "task", "object", "thread")


async def run_in[R](place: str, node: Node, code: Callable[..., R], *args: Any) -> R:
    """Run a function with `blocking` in one of the `PLACES`, and return its result."""
    result: R
    if place == "job":
        result = await (await node.enqueue(any_code, name_of(code), list(args))).result()
    elif place == "task":
        result = await node.tasks(retries=0).submit(code, *args)
    elif place == "object":
        result = await node.ref(Owner, "owner").run(name_of(code), *args)
    else:
        result = await asyncio.to_thread(code, *args)
    return result


def new_node(**config: Any) -> Node:
    return Node(cluster=new_cluster(), discovery=[], store="memory:", carry=[TENANT], config=NodeConfig(**config))


async def until_open(notes: Notes, waits: int, streams: int) -> None:
    """Wait until an actor has so many waiting calls and open streams."""
    async with asyncio.timeout(60):
        while tuple(await notes.open()) != (waits, streams):  # noqa: ASYNC110
            await asyncio.sleep(0.01)

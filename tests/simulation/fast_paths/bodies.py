"""Generated function bodies that use cancellation themselves, as applications and their libraries do.

A body is a tree of `BodyPart`. Running it leaves a trace, which says how each await has ended and when.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine
from random import Random
from typing import Any, NamedTuple

import anyio

LEAVES = {"sleep": 8, "close_slowly": 6, "yield": 1, "raise": 1, "await_cancelled_task": 0.5, "cancel_own_task": 0.5}
BLOCKS = {
    "absorb": 3,
    "catch": 1,
    "clean_up": 3,
    "raise_in_finally": 1,
    "timeout": 3,
    "task_group": 1,
    "fail_during_group": 1,
    "fail_at_end_of_group": 3,
    "shield": 1,
    "move_on_after": 1,
    "shielded_scope": 1,
    "anyio_task_group": 1,
    "leave_task": 1,
}
"""The kinds of part with their weights. Each is a method of `BodyRun`."""

SIMULTANEOUS = 0.0005
"""Seconds within which the order of events does not count."""


class BodyPart(NamedTuple):
    """A statement. `seconds` is the length of its sleep, timeout or clean-up, and also identifies it in a trace."""

    kind: str
    seconds: float
    inner: tuple[BodyPart, ...] = ()


Body = tuple[BodyPart, ...]


def generate(seed: int) -> Body:
    """Return a body. Consecutive seeds begin theirs with each kind of block in turn."""
    rng = Random(seed)

    def block(depth: int) -> Body:
        return tuple(part(choose_kind(depth), depth) for _ in range(rng.randint(1, 2)))

    def choose_kind(depth: int) -> str:
        weights = BLOCKS if rng.random() < (0.9, 0.3, 0)[depth] else LEAVES
        return rng.choices(list(weights), list(weights.values()))[0]

    def part(kind: str, depth: int) -> BodyPart:
        seconds = round(rng.uniform(0.2, rng.choice([0.5, 2])), 4)
        return BodyPart(kind, seconds, block(depth + 1) if kind in BLOCKS else ())

    first_kind = list(BLOCKS)[seed % len(BLOCKS)]
    return (part(first_kind, 0), *block(0), BodyPart("sleep", 0.3))


def describe(body: Body, indent: str = "") -> str:
    return "".join(f"{indent}{part.kind} {part.seconds}\n{describe(part.inner, indent + '  ')}" for part in body)


class BodyRun:
    """The calls of one body by one job or one message.

    Attributes:
        trace: What has happened in them, in order.
        times: For each entry of the trace, the seconds since the first call began.
    """

    def __init__(self, body: Body) -> None:
        self.body = body
        self.trace: list[str] = []
        self.times: list[float] = []
        self.began: float | None = None
        self._tasks: list[asyncio.Task[None]] = []

    def note(self, event: str) -> None:
        now = asyncio.get_running_loop().time()
        if self.began is None:
            self.began = now
        self.trace.append(event)
        self.times.append(now - self.began)

    def comparable_trace(self) -> list[str]:
        """Return the trace with simultaneous events sorted, because a task group cancels its tasks in any order."""
        instants: list[list[str]] = []
        previous = -1.0
        for event, time in zip(self.trace, self.times, strict=True):
            if time - previous > SIMULTANEOUS:
                instants.append([])
            instants[-1].append(event)
            previous = time
        return [event for instant in instants for event in sorted(instant)]

    async def call(self) -> None:
        self.note("called")
        try:
            await self._run(self.body)
        except BaseException as error:
            self.note(f"raised {type(error).__name__}")
            raise
        self.note("returned")

    async def _run(self, body: Body) -> None:
        for part in body:
            await getattr(self, f"_{part.kind}")(part)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.append(task)
        return task

    # ---- leaves ----

    async def _sleep(self, part: BodyPart) -> None:
        try:
            await asyncio.sleep(part.seconds)
        except asyncio.CancelledError:
            self.note(f"{part.kind} {part.seconds} cancelled")
            raise
        self.note(f"{part.kind} {part.seconds} slept")

    async def _close_slowly(self, part: BodyPart) -> None:
        try:
            await self._sleep(part)
        except asyncio.CancelledError:
            await self._sleep(part)
            raise

    async def _yield(self, _: BodyPart) -> None:
        await asyncio.sleep(0)

    async def _raise(self, _: BodyPart) -> None:
        raise LookupError("planned")

    async def _await_cancelled_task(self, part: BodyPart) -> None:
        task = self._start(asyncio.sleep(part.seconds))
        task.cancel()
        await task

    async def _cancel_own_task(self, part: BodyPart) -> None:
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        await self._sleep(part)

    # ---- blocks ----

    async def _absorb(self, part: BodyPart) -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await self._run(part.inner)

    async def _catch(self, part: BodyPart) -> None:
        with contextlib.suppress(Exception):
            await self._run(part.inner)

    async def _clean_up(self, part: BodyPart) -> None:
        try:
            await self._run(part.inner)
        finally:
            await self._sleep(part)

    async def _raise_in_finally(self, part: BodyPart) -> None:
        try:
            await self._run(part.inner)
        finally:
            raise LookupError("planned")

    async def _timeout(self, part: BodyPart) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(part.seconds):
                await self._run(part.inner)

    async def _task_group(self, part: BodyPart) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run(part.inner))
            await self._sleep(part)

    async def _fail_later(self, part: BodyPart) -> None:
        await self._sleep(part)
        raise LookupError("planned")

    async def _fail_during_group(self, part: BodyPart) -> None:
        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(self._fail_later(part))
                await self._run(part.inner)

    async def _fail_at_end_of_group(self, part: BodyPart) -> None:
        with contextlib.suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(self._fail_later(part))
                group.create_task(self._run(part.inner))

    async def _shield(self, part: BodyPart) -> None:
        await asyncio.shield(self._start(self._catch(part)))

    async def _move_on_after(self, part: BodyPart) -> None:
        with anyio.move_on_after(part.seconds):
            await self._run(part.inner)

    async def _shielded_scope(self, part: BodyPart) -> None:
        with anyio.CancelScope(shield=True):
            await self._run(part.inner)

    async def _anyio_task_group(self, part: BodyPart) -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(self._sleep, part)
            await self._run(part.inner)
            group.cancel_scope.cancel()

    async def _leave_task(self, part: BodyPart) -> None:
        self._start(self._catch(part))

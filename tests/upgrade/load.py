"""Increments counters at a steady rate, without retries, and records each outcome in a journal file."""

import asyncio
import json
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

APP_PORT = 8000
KEYS = 50
MAX_PENDING = 200

Increment = Callable[[int], Awaitable[int]]


class Call(NamedTuple):
    """One increment. `outcome` is the counter's new value, or the text of an error."""

    key: int
    began: float
    ended: float
    outcome: int | str


async def timed(increment: Increment, key: int) -> Call:
    began = time.monotonic()
    outcome: int | str
    try:
        outcome = await increment(key)
    except Exception as error:
        outcome = repr(error)
    return Call(key, began, time.monotonic(), outcome)


@asynccontextmanager
async def calling(increment: Increment, rate: float, journal: Path) -> AsyncIterator[None]:
    """Start `rate` calls a second during the block, and wait for the last ones at its end."""
    room = asyncio.Semaphore(MAX_PENDING)

    async def call() -> None:
        file.write(json.dumps(await timed(increment, random.randrange(KEYS))) + "\n")
        room.release()

    async def pace() -> None:
        due = time.monotonic()
        while await room.acquire():
            calls.create_task(call())
            due = max(due + 1 / rate, time.monotonic() - 1)
            await asyncio.sleep(due - time.monotonic())

    with journal.open("w", buffering=1) as file:
        async with asyncio.TaskGroup() as calls:
            pacing = calls.create_task(pace())
            yield
            pacing.cancel()


def read_journals(journals: Iterable[Path]) -> list[Call]:
    """Read all complete lines: a killed process may leave half of one."""
    return [Call(*json.loads(line)) for journal in journals for line in journal.read_text().split("\n")[:-1]]


def audit(calls: Iterable[Call], outages: Iterable[tuple[float, float]]) -> list[str]:
    """Return the lost and the repeated writes.

    A counter that returns a value twice, or goes back, has lost a write. One that skips a value has applied a write
    that nobody was told of, which is legitimate only during an outage.
    """
    outages = list(outages)
    problems: list[str] = []
    last: dict[int, tuple[int, float]] = {}
    for value, call in sorted((call.outcome, call) for call in calls if isinstance(call.outcome, int)):
        previous, began = last.get(call.key, (0, 0.0))
        if value == previous or call.ended < began:
            problems.append(f"counter {call.key} lost write {value}")
        elif value > previous + 1 and not any(began <= end and start <= call.ended for start, end in outages):
            problems.append(f"counter {call.key} jumped from {previous} to {value}")
        last[call.key] = value, call.began
    return problems

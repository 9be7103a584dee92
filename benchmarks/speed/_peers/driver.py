"""Workloads shared by the Python peers. It runs in their environments, where ringcast is not installed."""

import asyncio
import contextlib
import os
import socket
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from statistics import median
from time import perf_counter

import uvloop

CROWD = 100_000
"""A tenth of ringcast's number: the peers need minutes and gigabytes for a million actors."""


@dataclass(frozen=True)
class Record:
    id: int
    name: str
    price: float
    active: bool


def report(name: str, unit: str, value: float) -> None:
    print(name, unit, value, sep="|", flush=True)


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


async def seconds(work: Callable[[], Awaitable[object]], times: int = 1) -> float:
    """Return the median duration of `work`."""
    taken = []
    for _ in range(times):
        began = perf_counter()
        await work()
        taken.append(perf_counter() - began)
    return median(taken)


async def echo_records(echo: Callable[[Sequence[Record]], Awaitable[Sequence[Record]]]) -> None:
    records = tuple(Record(number, f"item {number}", number / 4, True) for number in range(1000))
    assert await echo(records) == records
    report("1,000 records, there and back", "us each", await seconds(lambda: echo(records), 50) * 1e3)


async def activate_crowd(activate: Callable[[str], Awaitable[object]], scale: float) -> None:
    """Compare the first call to an actor among 1,000 others with the same call among many."""

    async def each(first: int, last: int) -> float:
        began = perf_counter()
        for number in range(first, last):
            await activate(str(number))
        return (perf_counter() - began) / (last - first)

    count = max(int(CROWD * scale), 4000)
    await each(0, 500)
    few = await each(500, 1500)
    await each(1500, count // 2)
    report(f"a new actor among {count:,}, against 1,000", "x", await each(count // 2, count) / few)


@contextlib.asynccontextmanager
async def server(*arguments: str) -> AsyncIterator[str]:
    """Run this program's `serve` in a second process until the block ends, and yield its address."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, sys.argv[0], "serve", *arguments, stdin=pipe, stdout=pipe
    )
    try:
        yield (await process.stdout.readline()).decode().strip()
    finally:
        await process.communicate(b"\n")


async def until_parent_ends(address: str) -> None:
    print(address, flush=True)
    await asyncio.to_thread(sys.stdin.read)


def main(*works: Callable[..., Awaitable[None]]) -> None:
    """Run the work that the command line names, and exit without waiting for its actors to stop."""

    async def run(name: str, *arguments: str) -> None:
        work = next(work for work in works if work.__name__ == name)
        await work(*(arguments if name == "serve" else map(float, arguments)))
        os._exit(0)

    uvloop.run(run(*sys.argv[1:]))

"""Measures the handles of runs on PostgreSQL: emitted items, a page of a listing, and an actor with many kept runs.

    python -m benchmarks.run_handles [--items 5000] [--listed 1000000] [--kept 10000]

Each figure is the median of pairs that take turns.

* A child process hosts the actor, and lets its event loop run after each item, as a model's stream does. This process
  reads the items, once as a plain stream and once as a follower. The child counts its requests to the store.
* A thousand real runs end, and a tenth of them fail. Their rows, items and entries are copied in bulk.
* The actor with kept runs has made them all itself. It goes idle before each call.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from asyncio.subprocess import PIPE
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from statistics import median
from time import perf_counter
from typing import Any, cast

import asyncpg

from benchmarks.runs import counting
from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, NodeConfig, Seeds, handler, run, start

_asyncpg = cast("Any", asyncpg)

CONFIG = NodeConfig(ask_timeout=600, task_slots=0)
REAL = 1000

requests = Counter[str]()
"""The requests of this process to its store, by method."""


class Speaker(DurableActor[list[str]], name="bench.Speaker"):
    """Gives tokens."""

    async def remember(self, lines: int) -> None:
        """Have a state of some lines of 100 bytes."""
        self.state = [f"{number:100}" for number in range(lines)]

    @handler(background=True)
    async def stream(self, count: int) -> AsyncIterator[str]:
        """Yield them."""
        for _ in range(count):
            await asyncio.sleep(0)
            yield "token"

    @handler(resumable=True)
    async def speak(self, count: int) -> int:
        """Emit them, and return the number of requests to the store meanwhile, without the node's polls."""

        async def emit() -> int:
            before = requests.copy()
            for _ in range(count):
                await asyncio.sleep(0)
                self.context.emit("token")
            return (requests - before).total() - (requests - before)["due"]

        await self.context.sleep(0.05, name="for the follower")
        return await self.context.step("speak", emit)


class Job(DurableActor[int], name="bench.KeptJob", idle_after=0.05):
    """Keeps its runs."""

    @handler(resumable=True, keep=86_400)
    async def work(self, fails: bool) -> None:
        """Take one step."""
        await self.context.step("divide", divmod, 1, not fails)

    async def touch(self) -> None:
        """Have a state."""
        self.state = 1


async def _ratio(pairs: int, one: Callable[[], Awaitable[float]], other: Callable[[], Awaitable[float]]) -> str:
    times = [(await one(), await other()) for _ in range(pairs + 1)][1:]
    first, second = (median(column) * 1e6 for column in zip(*times, strict=True))
    return f"{median(a / b for a, b in times):.2f} x ({first:,.0f} µs against {second:,.0f} µs)"


async def member(address: str, seed: str) -> None:
    """Be the child: host actors until the parent's end of stdin closes."""
    store = counting(address, requests)
    async with Node(cluster="items", listen="127.0.0.1:0", discovery=[Seeds([seed])], store=store, config=CONFIG):
        await asyncio.to_thread(sys.stdin.read)


async def items(address: str, count: int) -> list[str]:
    """Compare an emitted item with one of a plain stream, for a small state and a large one."""
    async with Node(
        cluster="items", listen="127.0.0.1:0", discovery=[], store=address, config=CONFIG, hosts=[]
    ) as node:
        command = sys.executable, "-m", "benchmarks.run_handles", "--member", address, node.address
        child = await asyncio.create_subprocess_exec(*command, stdin=PIPE)
        speaker, asked = node.ref(Speaker, 1), list[int]()

        async def per_item(stream: AsyncIterator[object]) -> float:
            times = [perf_counter() async for _ in stream]
            assert len(times) == count
            return (times[-1] - times[0]) / (count - 1)

        async def emitted() -> float:
            seconds = await per_item((handle := await start(speaker.speak, count)).follow())
            asked.append(await handle.result())
            return seconds

        async def with_state(lines: int) -> str:
            await speaker.remember(lines)
            ratio = await _ratio(9, emitted, lambda: per_item(speaker.stream(count)))
            return f"with a state of {lines // 10:,} KB: {ratio}; {median(asked):.0f} requests to the store"

        try:
            await node.wait_for_members(2, 120)
            return [await with_state(0), await with_state(10_000)]
        finally:
            child.kill()
            await child.wait()


async def _work(node: Node, keys: list[Any]) -> None:
    for first in range(0, len(keys), 100):
        calls = (node.ref(Job, key).work(at % 10 == 0) for at, key in enumerate(keys[first : first + 100]))
        await asyncio.gather(*calls, return_exceptions=True)


async def listing(few: str, many: str, count: int) -> str:
    """Compare a page of 50 failed runs among many with one among a thousand."""
    async with (
        Node(cluster="few", discovery=[], store=few, config=CONFIG) as small,
        Node(cluster="many", discovery=[], store=many, config=CONFIG) as large,
    ):
        await _work(small, list(range(REAL)))
        await _work(large, list(range(REAL)))
        connection = await _asyncpg.connect(many)
        copies = f"generate_series(1, {count // REAL - 1}) AS n"

        def renamed(row: str) -> str:
            return f"""format('["bench.KeptJob",%s]', ({row}::jsonb ->> 1)::int + n * {REAL})"""

        await connection.execute(
            f"""INSERT INTO ringcast_state SELECT (jsonb_populate_record(one, jsonb_build_object('id', name))).*
            FROM ringcast_state AS one, {copies}, LATERAL {renamed("id")} AS name WHERE id LIKE '["bench.KeptJob",%';
            INSERT INTO ringcast_item (id, key, value) SELECT {renamed("id")}, key, value
            FROM ringcast_item, {copies} WHERE id LIKE '["bench.KeptJob",%' AND key NOT LIKE '%:%';
            INSERT INTO ringcast_item (id, key, value)
            SELECT id, overlay(key placing 'ff' || lpad(to_hex(n), 4, '0') from 3 for 6),
                convert_to({renamed("convert_from(value, 'UTF8')")}, 'UTF8')
            FROM ringcast_item, {copies} WHERE id LIKE '["ringcast:Index"%' AND key NOT LIKE '!x%';
            ANALYZE"""
        )
        assert await connection.fetchval("SELECT count(*) FROM ringcast_item WHERE key ~ '^![df]'") == count
        await connection.close()

        async def page(node: Node) -> float:
            began = perf_counter()
            assert len([one async for one in node.runs(Job, "failed", limit=50)]) == 50
            return perf_counter() - began

        return await _ratio(100, lambda: page(large), lambda: page(small))


async def activation(address: str, count: int) -> str:
    """Compare the first call to an actor with many kept runs with that to one with none."""
    async with Node(discovery=[], store=address, config=CONFIG) as node:
        await _work(node, ["kept"] * count)
        assert len([one async for one in node.runs(Job)]) == count

        async def first_call(key: str) -> float:
            while node.stats()["actors"]:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            began = perf_counter()
            await node.ref(Job, key).touch()
            return perf_counter() - began

        return await _ratio(40, lambda: first_call("kept"), lambda: first_call("none"))


async def measure(options: argparse.Namespace, address: str) -> None:
    """Print the figures. Each has a database of its own."""
    connection = await _asyncpg.connect(address)

    async def database(name: str) -> str:
        await connection.execute(f"CREATE DATABASE {name}")
        return f"{address.rpartition('/')[0]}/{name}"

    for text in await items(await database("items"), options.items) if options.items else ():
        print(f"an emitted item against one of a plain stream, {text}", flush=True)
    if options.listed:
        text = await listing(await database("few"), await database("many"), options.listed)
        print(f"a page of 50 failed runs among {options.listed:,} against among {REAL:,}: {text}", flush=True)
    if options.kept:
        text = await activation(await database("kept"), options.kept)
        print(f"an activation with {options.kept:,} kept runs against one with none: {text}", flush=True)
    await connection.close()


def main() -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--items", type=int, default=5000, help="items in one stream; 0 leaves this out")
    parser.add_argument("--listed", type=int, default=1_000_000, help="runs of the class; 0 leaves this out")
    parser.add_argument("--kept", type=int, default=10_000, help="kept runs of the actor; 0 leaves this out")
    parser.add_argument("--member", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "error")
    if options.member:
        run(member(*options.member))
        return
    with postgresql_server() as server:
        run(measure(options, server.address))


if __name__ == "__main__":
    main()

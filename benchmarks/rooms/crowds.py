"""How the cost of a presence grows: with its entries, and with the users who join one room within a second.

Three real nodes share this process, and talk over the loopback. The CPU time is that of all three.
"""

import asyncio
import contextlib
import os
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ringcast import Node, Seeds
from ringcast.types import Presence


@dataclass
class User:
    name: str
    typing: bool = False


class CrowdCost(NamedTuple):
    """The CPU seconds until every reader had every entry, and how many values the readers received in all."""

    seconds: float
    values: int


async def read_until(online: Presence[User], count: int) -> int:
    """Subscribe until `count` entries have arrived, and return that number."""
    received = 0
    async with online.subscribe() as inbox:
        while received < count:
            received += len(await anext(inbox))
    return received


async def fill(rooms: Sequence[Presence[User]], count: int) -> CrowdCost:
    """Make `count` entries, a hundred at a time, while one subscriber on each node reads them."""
    async with contextlib.AsyncExitStack() as entries:
        began = time.process_time()
        reading = asyncio.gather(*(read_until(online, count) for online in rooms))
        for start in range(0, count, 100):
            blocks = [rooms[n % len(rooms)].enter(User(f"user {n}")) for n in range(start, min(start + 100, count))]
            await asyncio.gather(*map(entries.enter_async_context, blocks))
        values = sum(await reading)
        return CrowdCost(time.process_time() - began, values)


async def rush(rooms: Sequence[Presence[User]], count: int) -> CrowdCost:
    """Have `count` users join within a second. Each enters, subscribes, and reads until it has seen all others."""
    async with contextlib.AsyncExitStack() as entries:

        async def join(number: int) -> int:
            await asyncio.sleep(number / count)
            online = rooms[number % len(rooms)]
            await entries.enter_async_context(online.enter(User(f"user {number}")))
            return await read_until(online, count)

        began = time.process_time()
        values = sum(await asyncio.gather(*map(join, range(count))))
        return CrowdCost(time.process_time() - began, values)


CrowdLoad = Callable[[Sequence[Presence[User]], int], Awaitable[CrowdCost]]


async def print_row(nodes: Sequence[Node], title: str, load: CrowdLoad, count: int, rounds: int) -> None:
    costs: list[CrowdCost] = []
    for number in range(rounds):
        name = f"{title} {count} {number}"
        costs.append(await load([node.presence(name, User) for node in nodes], count))
        await asyncio.sleep(1)  # The entries' removal must not count for the next round.
    seconds = statistics.median(cost.seconds for cost in costs)
    values = costs[0].values
    print(f"| {count:,} {title} | {values:,} | {seconds:.2f} | {seconds / values * 1e6:.1f} |", flush=True)


async def print_tables(rounds: int, scale: float) -> None:
    secret = os.urandom(32)
    async with contextlib.AsyncExitStack() as stack:
        nodes: list[Node] = []
        for _ in range(3):
            discovery = [Seeds([nodes[0].address])] if nodes else []
            node = Node(cluster="crowds", listen="127.0.0.1:0", discovery=discovery, secret=secret, hosts=[])
            nodes.append(await stack.enter_async_context(node))

        print("| Load | Values that readers receive | CPU seconds | µs for each value |")
        print("| --- | ---: | ---: | ---: |")
        for count in (1000, 10_000):
            await print_row(nodes, "entries, and 3 subscribers", fill, round(count * scale), rounds)
        for count in (250, 1000):
            await print_row(nodes, "users join within a second", rush, round(count * scale), rounds)

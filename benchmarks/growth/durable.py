"""The cost of stored collections and sent messages, as ratios within one run.

    python -m benchmarks.growth.durable [--store sqlite|postgresql|ADDRESS] [--items 1000000] [--rounds 15]

Each pair of operations runs in alternating short rounds on one node, and the median round of each counts.
Times are elapsed times, including the store's.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import itertools
import os
import random
import statistics
import tempfile
import time
import tracemalloc
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass

from ringcast import DurableActor, Node, handler, run, stored_list
from tests.servers import postgresql_server

Operation = Callable[[], Awaitable[object]]

STEPS, BULK, AT_ONCE = 10, 20, 64
finished: dict[object, asyncio.Future[None]] = {}


@dataclass
class Line:
    author: str
    text: str


@dataclass
class Count:
    turns: int = 0


class History(DurableActor[Count], name="benchmarks.History"):
    lines = stored_list(Line)

    async def save(self) -> None:
        self.state.turns += 1

    async def append(self) -> None:
        await self.lines.append(Line("ann", "a line of about the length that people write in a chat"))

    async def fill(self, count: int) -> None:
        await self.lines.extend([Line("ann", "a line of about the length that people write in a chat")] * count)

    @handler(read_only=True)
    async def get(self) -> None:
        await self.lines.get(random.randrange(await self.lines.count()))

    @handler(read_only=True)
    async def last(self) -> None:
        await self.lines.last(50)

    async def post(self, is_last: bool) -> None:
        await self.context.send(self.context.ref(History, ("target", self.context.key)).receive, is_last)

    async def post_all(self) -> None:
        target = self.context.ref(History, ("target", self.context.key))
        for number in range(BULK):
            await self.context.send(target.receive, number == BULK - 1)

    async def receive(self, is_last: bool) -> None:
        self.state.turns += 1
        if is_last:
            await self.context.save()
            finished.pop(self.context.key).set_result(None)

    async def step(self, left: int) -> None:
        self.state.turns += 1
        if left > 1:
            await self.context.send(self.step, left - 1)
        else:
            await self.context.save()
            finished.pop(self.context.key).set_result(None)


async def medians(rounds: int, count: int, *operations: Operation) -> list[float]:
    """Return the seconds of each operation in its median round."""
    times = [[0.0] * rounds for _ in operations]
    for number in range(rounds):
        for its_times, operation in zip(times, operations, strict=True):
            began = time.perf_counter()
            for _ in range(count):
                await operation()
            its_times[number] = (time.perf_counter() - began) / count
    return list(map(statistics.median, times))


def show(what: str, pair: list[float], goal: float, unit: str = "µs", scale: float = 1e6) -> None:
    """Print one row."""
    base, other = pair
    figures = f"{other * scale:9.0f} against {base * scale:6.0f} {unit:2}"
    print(f"{what:48} {figures}  {other / base:5.2f} x  (goal: at most {goal})", flush=True)


async def collections(node: Node, items: int, rounds: int) -> None:
    """Compare a long list with one of 100 items, and an append with a plain save."""
    short, long = node.ref(History, "short"), node.ref(History, "long")
    await short.fill(100)
    for done in range(0, items, 10_000):
        await long.fill(min(10_000, items - done))

    async def activate(history: History) -> None:
        await node.stop(history)
        await history.save()

    async def memory(history: History) -> float:
        await node.stop(history)
        gc.collect()
        tracemalloc.start()
        await history.append()
        await history.last()
        gc.collect()
        size, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return size

    size = f"{items:,} items against 100"
    show(f"get, {size}", await medians(rounds, 20, short.get, long.get), 1.5)
    show(f"last(50), {size}", await medians(rounds, 10, short.last, long.last), 1.5)
    show(f"activation, {size}", await medians(rounds, 5, lambda: activate(short), lambda: activate(long)), 1.5)
    sizes = [min([await memory(history) for _ in range(3)]) for history in (short, long)]
    show(f"memory, {size}", sizes, 1.5, "B", 1)
    show(f"append, {size}", await medians(rounds, 20, short.append, long.append), 1.5)
    show("append against the save of a small state", await medians(rounds, 20, short.save, short.append), 1.5)


async def messages(node: Node, rounds: int) -> None:
    """Compare a sent message with a save, and count the steps of processes that send themselves their next step."""
    loop, numbers = asyncio.get_running_loop(), itertools.count()

    async def save(key: int) -> None:
        for _ in range(BULK):
            await node.ref(History, key).save()

    async def post(key: int) -> None:
        arrived = finished["target", key] = loop.create_future()
        for number in range(BULK):
            await node.ref(History, key).post(number == BULK - 1)
        await arrived

    async def post_all(key: int) -> None:
        arrived = finished["target", key] = loop.create_future()
        await node.ref(History, key).post_all()
        await arrived

    async def process(_: int = 0) -> None:
        key = f"process {next(numbers)}"
        ended = finished[key] = loop.create_future()
        await node.ref(History, key).step(STEPS)
        await ended

    def by_all(work: Callable[[int], Awaitable[None]]) -> Operation:
        return lambda: asyncio.gather(*map(work, range(AT_ONCE)))

    for what, work in ((f"{BULK} in a turn", post_all), ("one in a turn", post)):
        saves = node.stats()["state_saves"]
        pair = await medians(rounds, 1, by_all(save), by_all(work))
        each = (node.stats()["state_saves"] - saves) / (rounds * AT_ONCE * BULK) - 1
        show(f"a sent message, {what} ({each:.2f} writes)", [one / AT_ONCE / BULK for one in pair], 3)
    [alone], [together] = await medians(rounds, 5, process), await medians(rounds, 1, by_all(process))
    print(f"processes of ten steps: {STEPS / alone:.0f} steps/s one at a time, ", end="")
    print(f"{STEPS * AT_ONCE / together:.0f} with {AT_ONCE} at once")


@contextlib.contextmanager
def address_of(store: str, folder: str) -> Iterator[str]:
    """Provide an empty store of a kind, or pass an address through."""
    if store == "postgresql":
        with postgresql_server() as server:
            yield server.address
    else:
        yield f"sqlite:///{folder}/growth.db" if store == "sqlite" else store


async def main(store: str, items: int, rounds: int) -> None:
    """Print the table."""
    async with Node(cluster=f"growth-{os.getpid()}", discovery=[], store=store) as node:
        await collections(node, items, rounds)
        await messages(node, rounds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Measure stored collections and sent messages.")
    parser.add_argument("--store", default="sqlite")
    parser.add_argument("--items", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=15)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary, address_of(given.store, temporary) as address:
        os.environ |= {"XDG_DATA_HOME": temporary, "RINGCAST_LOG": "error"}
        run(main(address, given.items, given.rounds))

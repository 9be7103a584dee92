"""casty's side of the workloads. It has no supervisors, and also copies state to the other nodes' memory."""

import asyncio
import contextlib
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta

import driver
from casty import ActorSystem, Askable, Cluster, Context, actor
from casty.stores import SQL
from driver import Record, report, seconds

SQLITE = "sqlite://state.db?mode=rwc"
PATIENT = dict.fromkeys(("idle_after", "ask_timeout", "write_timeout"), timedelta(minutes=5))


@dataclass(frozen=True)
class Echo(Askable[tuple[Record, ...]]):
    records: tuple[Record, ...] = ()


@dataclass(frozen=True)
class Add(Askable[int]):
    pass


@actor(initial=0, pinned=True)
async def mirror(context: Context[int, Echo]) -> None:
    async for message in context.inbox:
        message.reply_to.tell(message.records)


@actor(initial=0)
async def idler(context: Context[int, Add]) -> None:
    async for message in context.inbox:
        message.reply_to.tell(0)


@actor(initial=0, durable="write")
async def wallet(context: Context[int, Add]) -> None:
    async for message in context.inbox:
        await context.state.set(context.state.value + 1)
        message.reply_to.tell(context.state.value)


@contextlib.asynccontextmanager
async def node(*seeds: str) -> AsyncIterator[tuple[ActorSystem, str]]:
    cluster = Cluster(bind=driver.free_address(), seeds=seeds)
    async with SQL(SQLITE) as store, ActorSystem(cluster=cluster, store=store, **PATIENT) as system:
        while len(system.members) <= len(seeds):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        yield system, cluster.bind


async def longest(call: Callable[[], Awaitable[object]], during: Awaitable[object]) -> float:
    """Return the seconds of the slowest of the calls that are made until `during` ends."""
    task, waits = asyncio.ensure_future(during), []
    while not task.done():
        waits.append(await seconds(call))
        await asyncio.sleep(0.001)
    await task
    return max(waits)


async def add_to_all(system: ActorSystem, count: int) -> None:
    await asyncio.gather(*(system.ref(wallet, str(key)).ask(Add()) for key in range(count)))


async def serve(*seeds: str) -> None:
    async with node(*seeds) as (_, address):
        await driver.until_parent_ends(address)


async def records(scale: float) -> None:
    async with driver.server() as address, node(address) as (system, _):
        await driver.echo_records(lambda records: system.ref(mirror, "one", at=address).ask(Echo(records)))


async def crowd(scale: float) -> None:
    system = await ActorSystem(**PATIENT).__aenter__()
    await driver.activate_crowd(lambda key: system.ref(idler, key).ask(Add()), scale)


async def saves(scale: float) -> None:
    async def measure(kind: str, url: str, count: int) -> None:
        async with SQL(url) as store, ActorSystem(store=store, **PATIENT) as system:
            one = system.ref(wallet, "one")
            report(f"{kind}: durable ask", "us", await seconds(lambda: one.ask(Add()), 500) * 1e6)
            await add_to_all(system, count)
            report(
                f"{kind}: {count:,} actors save at once", "/s", count / await seconds(lambda: add_to_all(system, count))
            )

    await measure("SQLite", SQLITE, int(10_000 * scale))
    await measure("PostgreSQL", os.environ["POSTGRESQL"], int(10_000 * scale))


async def membership(scale: float) -> None:
    async with node() as (system, address), contextlib.AsyncExitStack() as others:

        async def join() -> None:
            await others.enter_async_context(driver.server(address))
            await asyncio.sleep(0.5)

        await join()
        stays = system.ref(mirror, "one", at=address)
        await stays.ask(Echo())
        report("longest call while a node joins", "ms", await longest(lambda: stays.ask(Echo()), join()) * 1e3)
        before = time.process_time()
        elapsed = await seconds(lambda: asyncio.sleep(5 * scale))
        report("an idle node of three", "% of a core", (time.process_time() - before) / elapsed * 100)


async def leave(scale: float) -> None:
    count = int(10_000 * scale)  # saving more takes minutes
    async with node() as (system, address), contextlib.AsyncExitStack() as other:
        await other.enter_async_context(driver.server(address))
        for first in range(0, count, 100):  # casty answers `Unavailable` to thousands of remote calls at once
            await asyncio.gather(*(system.ref(wallet, str(key)).ask(Add()) for key in range(first, first + 100)))
        began = time.perf_counter()
        wait = await longest(lambda: system.ref(wallet, str(random.randrange(count))).ask(Add()), other.aclose())
        report(f"a node with about {count // 2:,} durable actors leaves", "s", time.perf_counter() - began)
        report("the longest call meanwhile", "s", wait)
        os._exit(0)  # the last node would wait for another to take its keys


if __name__ == "__main__":
    driver.main(serve, records, crowd, saves, membership, leave)

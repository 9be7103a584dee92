"""Measures isolated objects and plain-function jobs, with real processes, in about a minute.

    python -m benchmarks isolation [ROW ...] [--cpu]

Each figure but the memory is the median ratio of rounds in which the two sides take turns. The row ``jobs`` starts its
own PostgreSQL, and is skipped without one. ``parallel`` needs two idle cores.
"""

import argparse
import asyncio
import contextlib
import multiprocessing
import os
import time
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from statistics import median, quantiles
from typing import Any, NamedTuple

import psutil

from benchmarks import isolated_work as work
from benchmarks.harness.machine import machine
from benchmarks.servers import NoServer, postgresql_server
from ringcast import Actor, Context, Node, NodeConfig, handler, run

ROUNDS = 5
JOBS = 200

Clock = Callable[[], float]
Side = Callable[[], Awaitable[object]]


class Figure(NamedTuple):
    """The value that is compared with a row's goal, and the measurements behind it."""

    value: float
    detail: str
    microseconds: tuple[float, float] = (0.0, 0.0)
    """The median times of the two sides, if the value is a speedup."""


_lent: list[Context] = []


class ObjectOwner(Actor, name="benchmarks.ObjectOwner", idle_after=None):
    """Lends its context to the benchmark, so that the actor's own calls are not measured."""

    async def lend(self) -> None:
        _lent.append(self.context)  # A reply would have to be copied.

    async def ping(self) -> None: ...

    @handler(expose=True)
    async def echo(self, value: object) -> object:
        return value


@contextlib.asynccontextmanager
async def _owner() -> AsyncGenerator[Context]:
    config = NodeConfig(copy_local=False)
    async with Node(cluster=uuid.uuid4().hex, discovery=[], hosts=[__name__], config=config) as node:
        yield await _context_on(node)


async def _context_on(node: Node) -> Context:
    await node.ref(ObjectOwner, "owner").lend()
    return _lent.pop()


def _cpu_seconds() -> float:
    """Return the CPU time of this process and its descendants."""
    seconds = time.process_time()
    for child in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            seconds += sum(child.cpu_times()[:4])
    return seconds


async def _speedup(ours: Side, other: Side, repeats: int, clock: Clock) -> Figure:
    """Return how many times as fast `ours` is, after one call of each side to warm up."""

    async def timed(side: Side) -> float:
        began = clock()
        for _ in range(repeats):
            await side()
        return (clock() - began) / repeats

    await ours()
    await other()
    rounds = [(await timed(ours), await timed(other)) for _ in range(ROUNDS)]
    our_ms, other_ms = (1000 * median(seconds) for seconds in zip(*rounds, strict=True))
    speedup = median(second / first for first, second in rounds)
    return Figure(speedup, f"{our_ms:.3f} ms against {other_ms:.3f} ms", (1000 * our_ms, 1000 * other_ms))


async def _echo(value: object, repeats: int, clock: Clock) -> Figure:
    loop = asyncio.get_running_loop()
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        async with _owner() as context:
            isolated = await context.isolate(object)
            return await _speedup(
                lambda: isolated.call(work.echo, value),
                lambda: loop.run_in_executor(pool, work.echo, None, value),
                repeats,
                clock,
            )


async def small(clock: Clock) -> Figure:
    """A small call, compared with a ProcessPoolExecutor."""
    return await _echo(1, 2000, clock)


async def array(clock: Clock) -> Figure:
    """An array of 40 MB in both directions, compared with a ProcessPoolExecutor."""
    import numpy

    return await _echo(numpy.ones(5_000_000), 2, clock)


async def _asks_from_worker(value: object, own_count: int, client_count: int) -> Figure:
    """Compare the CPU time, of the worker and the node together, of an ask through `own_node` and through `connect`."""
    async with Node(cluster=uuid.uuid4().hex, discovery=[], hosts=[__name__]) as node:
        context = await _context_on(node)
        own = await context.isolate(work.Asker, None, node.cluster)
        client = await context.isolate(work.Asker, node.address, node.cluster)
        figure = await _speedup(
            lambda: own.call(work.Asker.ask, value, own_count),
            lambda: client.call(work.Asker.ask, value, client_count),
            1,
            _cpu_seconds,
        )
    ours = figure.microseconds[0] / own_count
    theirs = figure.microseconds[1] / client_count
    return Figure(figure.value * own_count / client_count, f"{ours:.0f} µs against {theirs:.0f} µs", (ours, theirs))


async def own_ask(clock: Clock) -> Figure:
    """The CPU time of a worker's ask through own_node(), compared with connect()."""
    return await _asks_from_worker(1, 5000, 2000)


async def own_array(clock: Clock) -> Figure:
    """The same with an array of 8 MB in both directions."""
    import numpy

    # A node paces a client's large messages, so those take seconds each.
    return await _asks_from_worker(numpy.ones(1_000_000), 20, 2)


async def parallel(clock: Clock) -> Figure:
    """Two objects that compute in pure Python, compared with one."""
    async with _owner() as context:
        first = await context.isolate(object)
        second = await context.isolate(object)
        return await _speedup(
            lambda: asyncio.gather(first.call(work.compute), second.call(work.compute)),
            lambda: asyncio.gather(first.call(work.compute), first.call(work.compute)),
            2,
            time.perf_counter,
        )


async def jobs(clock: Clock) -> Figure:
    """Plain-function jobs that insert a row, compared with async ones."""
    with postgresql_server() as server:
        async with (
            work.database(server.address),
            Node(cluster=uuid.uuid4().hex, discovery=[], hosts=[work], store=server.address) as node,
        ):

            async def batch(function: Any) -> None:
                runs: list[Any] = await asyncio.gather(*(node.enqueue(function, number) for number in range(JOBS)))
                for one in runs:
                    await one.result()

            figure = await _speedup(lambda: batch(work.insert), lambda: batch(work.insert_async), 1, clock)
    return Figure(figure.value, f"{figure.detail} for {JOBS} jobs")


async def neighbours(clock: Clock) -> Figure:
    """The p99 of other actors' calls while an object holds the GIL, compared with an idle node."""
    async with _owner() as context:
        neighbour = context.ref(ObjectOwner, "neighbour")
        isolated = await context.isolate(object)
        await isolated.call(work.echo, 1)

        async def p99_during(pending: Awaitable[object]) -> float:
            task = asyncio.ensure_future(pending)
            latencies: list[float] = []
            while not task.done():
                # The calls follow each other without a gap, so any stall of the event loop falls into one of them.
                began = time.perf_counter()
                await asyncio.sleep(0)
                await neighbour.ping()
                latencies.append(time.perf_counter() - began)
            await task
            return quantiles(latencies, n=100)[-1]

        rounds = [
            (await p99_during(isolated.call(work.hold_gil)), await p99_during(asyncio.sleep(0.5)))
            for _ in range(ROUNDS)
        ]
    busy_ms, idle_ms = (1000 * median(seconds) for seconds in zip(*rounds, strict=True))
    return Figure(median(busy / idle for busy, idle in rounds), f"{busy_ms:.3f} ms against {idle_ms:.3f} ms")


async def memory(clock: Clock) -> Figure:
    """The resident megabytes of an idle process, before the application's imports."""
    async with _owner() as context:
        isolated = await context.isolate(os.getpid)
        used = psutil.Process(await isolated.call(int)).memory_full_info()
    return Figure(used.rss / 1e6, f"{used.uss / 1e6:.1f} MB of them are not shared")


GOALS = {
    small: ("at least", 1.0),
    array: ("at least", 2.0),
    own_ask: ("at least", 2.0),
    own_array: ("at least", 4.0),
    parallel: ("at least", 1.8),
    jobs: ("at least", 0.7),
    neighbours: ("at most", 3.0),
    memory: ("at most", 30.0),
}


def main(arguments: list[str]) -> int:
    """Print a line for each row."""
    rows = {row.__name__: row for row in GOALS}
    epilog = "\n".join(f"{name:<11}{row.__doc__}" for name, row in rows.items())
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("rows", nargs="*", metavar="ROW")
    parser.add_argument("--cpu", action="store_true", help="compare CPU time in the rows small, array and jobs")
    options = parser.parse_args(arguments)
    if unknown := set(options.rows) - set(rows):
        parser.error(f"no row is called {min(unknown)}")

    os.environ.setdefault("RINGCAST_LOG", "warning")
    print(machine())
    for name in options.rows or rows:
        try:
            value, detail = run(rows[name](_cpu_seconds if options.cpu else time.perf_counter))
        except NoServer as error:
            print(f"{name:<11}skipped: {error}")
            continue
        bound, goal = GOALS[rows[name]]
        is_met = value >= goal if bound == "at least" else value <= goal
        print(f"{name:<11}{value:6.2f}  {bound:>8} {goal:<4g}{'yes' if is_met else 'NO':<5}{detail}", flush=True)
    return 0

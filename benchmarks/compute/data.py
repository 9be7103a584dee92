"""Queues and dicts beside the saves of durable actors and beside arq, and what they lose when nodes are killed.

arq requires an older redis-py than the other benchmarks use: install it with ``pip install --no-deps arq``.
"""

from __future__ import annotations

import asyncio
import importlib
import importlib.util
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any

import ringcast
from benchmarks.servers import postgresql_server, redis_server
from ringcast import DurableActor, Node, Queue

from ._comparison import Comparison
from ._consumers import AT_ONCE, Echo, consumers

TEXT = "x" * 200
TURNS = 5
"""Measurements per round. One takes a tenth of a second, and differs from the next by tens of percent."""

Measurement = Callable[[], Awaitable[float]]


@dataclass
class Note:
    number: int = 0
    text: str = TEXT


class Notebook(DurableActor[Note], name="bench.Notebook"):
    async def write(self, text: str) -> None:
        self.state = Note(self.state.number + 1, text)


class Leaflet(Notebook, name="bench.Leaflet"):
    """One of many. Their rows do not share pages with those of the few notebooks."""


def _timed(count: int, at_once: int, call: Callable[[int], Awaitable[object]]) -> Measurement:
    """Measure the microseconds per call. Each of the concurrent callers passes its own number."""
    each = max(count // at_once, 1)

    async def repeat(caller: int) -> None:
        for _ in range(each):
            await call(caller)

    async def run() -> float:
        began = time.perf_counter()
        await asyncio.gather(*map(repeat, range(at_once)))
        return (time.perf_counter() - began) / (each * at_once) * 1e6

    return run


async def _medians(rounds: int, *measurements: Measurement) -> list[float]:
    """Return the median of each measurement, after a round that activates the actors."""
    taken = [[await run() for run in measurements] for _ in range(rounds + 1)]
    return [statistics.median(column) for column in zip(*taken[1:], strict=True)]


async def _take(queue: Queue[Note]) -> None:
    async with queue.take():
        pass


async def _beside_saves(kind: str, store: str, rounds: int, scale: float) -> list[Comparison]:
    count, backlog = int(2500 * scale), int(100_000 * scale)
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        empty, full, notes = node.queue("empty", Note), node.queue("full", Note), node.dict("notes", Note)
        growing = node.dict("growing", Note)
        books = [node.ref(Notebook, number) for number in range(64)]
        await _timed(backlog, 500, lambda _: full.put(Note()))()
        save, put, take, put_full, set_, set_new, save_one, put_one, _, set_one = await _medians(
            TURNS * rounds,
            _timed(count, 64, lambda caller: books[caller].write(TEXT)),
            _timed(count, 64, lambda _: empty.put(Note())),
            _timed(count, 64, lambda _: _take(empty)),
            _timed(count, 64, lambda _: full.put(Note())),
            _timed(count, 64, lambda caller: notes.set(caller, Note(time.monotonic_ns()))),
            _timed(count, 64, lambda _: growing.set(time.monotonic_ns(), Note())),
            _timed(count // 20, 1, lambda _: books[0].write(TEXT)),
            _timed(count // 20, 1, lambda _: empty.put(Note())),
            _timed(count // 20, max(count // 20, 1), lambda _: _take(empty)),
            _timed(count // 20, 1, lambda _: notes.set(0, Note(time.monotonic_ns()))),
        )
    return [
        Comparison(f"{kind}: put, 64 at a time", "µs", put, "a save", save, at_most=1.2),
        Comparison(f"{kind}: take and done, 64 at a time", "µs", take, "a save", save, at_most=2.2),
        Comparison(f"{kind}: put with {backlog:,} waiting", "µs", put_full, "empty queue", put, at_most=1.2),
        Comparison(f"{kind}: put, one at a time", "µs", put_one, "a save", save_one),
        Comparison(f"{kind}: dict set, 64 at a time", "µs", set_, "a save", save, at_most=1.2),
        Comparison(f"{kind}: dict set of new keys, 64 at a time", "µs", set_new, "64 busy actors", save, at_most=1.2),
        Comparison(f"{kind}: dict set, one at a time", "µs", set_one, "a save", save_one, at_most=1.2),
    ]


async def _over_many_keys(kind: str, store: str, rounds: int, scale: float) -> list[Comparison]:
    """Compare sets with saves of as many actors as there are keys. Writes that share no page cost a store more."""
    count, pick = max(int(2500 * scale), 64), random.Random(1).randrange
    async with Node(discovery=[], hosts=[__name__], store=store) as node:
        notes, growing = node.dict("many", Note), node.dict("more", Note)
        leaflets = [node.ref(Leaflet, number) for number in range(count)]
        await asyncio.gather(*(leaflet.write(TEXT) for leaflet in leaflets))
        await notes.set_many(dict.fromkeys(range(count), Note()))
        save, set_ = await _medians(
            TURNS * rounds,
            _timed(count, 64, lambda _: leaflets[pick(count)].write(TEXT)),
            _timed(count, 64, lambda _: notes.set(pick(count), Note(time.monotonic_ns()))),
        )
        save_new, set_new = await _medians(
            rounds,
            _timed(count, 64, lambda _: node.ref(Leaflet, time.monotonic_ns()).write(TEXT)),
            _timed(count, 64, lambda _: growing.set(time.monotonic_ns(), Note())),
        )
    return [
        Comparison(f"{kind}: dict set among {count:,} keys", "µs", set_, "a save among as many", save, at_most=1.2),
        Comparison(f"{kind}: dict set of new keys", "µs", set_new, "a save of new actors", save_new, at_most=1.2),
    ]


async def _beside_arq(address: str, rounds: int, count: int) -> list[Comparison]:
    """Put jobs that do nothing and then run them, 64 at a time, on one Redis server."""
    arq: Any = importlib.import_module("arq")
    count = max(count // 64, 1) * 64
    redis = await arq.create_pool(arq.connections.RedisSettings.from_dsn(address))

    async def job(*arguments: object) -> None:
        pass

    async def work(_: int) -> None:
        options = {"burst": True, "max_jobs": 64, "poll_delay": 0.001, "keep_result": 0, "handle_signals": False}
        worker = arq.Worker([arq.func(job, name="job")], redis_pool=redis, **options)
        await worker.main()
        assert worker.jobs_complete == count

    async with Node(discovery=[], hosts=[], store=address) as node, redis:
        jobs = node.queue("jobs", Note)
        put, take, enqueue, run = await _medians(
            rounds,
            _timed(count, 64, lambda _: jobs.put(Note())),
            _timed(count, 64, lambda _: _take(jobs)),
            _timed(count, 64, lambda _: redis.enqueue_job("job", 0, TEXT)),
            _timed(1, 1, work),
        )
    return [
        Comparison("Redis: put, 64 at a time", "µs", put, "arq", enqueue),
        Comparison("Redis: take and done, 64 at a time", "µs", take, "arq", run / count),
    ]


async def _across_processes(store: str, rounds: int, scale: float) -> list[Comparison]:
    async with consumers(store, 4) as members:
        node, other = members.node, next(iter(members.processes))
        texts: Any = node.dict("texts", str)
        key = await members.owned_by(other, lambda key: texts._locate(key)[0])
        echo = node.ref(Echo, await members.owned_by(other, lambda key: node.ref(Echo, key)))
        await texts.set(key, TEXT)
        count = int(200 * scale)  # many short turns, because the time of a round trip drifts
        get, ask = await _medians(
            20 * rounds, _timed(count, 1, lambda _: texts.get(key)), _timed(count, 1, lambda _: echo.echo(TEXT))
        )
        outcomes = await members.survive_kills(int(10_000 * scale), int(100_000 * scale))
    return [
        Comparison("dict get on another node", "µs", get, "one ask", ask, at_most=1.3),
        *(Comparison(f"three nodes killed: {kind}", "lost", lost, at_most=0) for kind, (lost, _) in outcomes.items()),
        Comparison("three nodes killed: queue", "handled twice", outcomes["queue"][1], at_most=2 * AT_ONCE),
        Comparison("three nodes killed: topic", "handled twice", outcomes["topic"][1], at_most=2),
    ]


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "error")
    with tempfile.TemporaryDirectory() as folder:
        yield from ringcast.run(_beside_saves("SQLite", f"sqlite:///{folder}/one.db", rounds, scale))
        yield from ringcast.run(_over_many_keys("SQLite", f"sqlite:///{folder}/one.db", rounds, scale))
        yield from ringcast.run(_across_processes(f"sqlite:///{folder}/many.db", rounds, scale))
    with postgresql_server() as server:
        yield from ringcast.run(_beside_saves("PostgreSQL", server.address, rounds, scale))
        yield from ringcast.run(_over_many_keys("PostgreSQL", server.address, rounds, scale))
    if importlib.util.find_spec("arq") is None:
        print("arq is not measured: pip install --no-deps arq", file=sys.stderr)
        return
    with redis_server() as server:
        yield from ringcast.run(_beside_arq(server.address, rounds, int(500 * scale)))

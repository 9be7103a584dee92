"""Measures indexes on PostgreSQL and SQLite: a page, a save, and a build.

    python -m benchmarks.indexes [--actors 1000000] [--store sqlite]

The rows are inserted in bulk, as a release without the index would have left them. A child process builds the index
while it answers calls, and is killed halfway; a second one finishes. Times are medians of interleaved pairs.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import re
import resource
import sqlite3
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from statistics import median
from time import perf_counter
from typing import Any, cast

import asyncpg
import msgpack

from benchmarks.harness.comparison import Comparison, Operation, compare
from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, NodeConfig, index
from ringcast.errors import RingcastError, StoreError
from ringcast.stores import store_at

_asyncpg = cast("Any", asyncpg)
_pack = cast("Callable[[object], bytes]", cast("Any", msgpack).packb)

PER_CUSTOMER, SMALL, PAGE = 100, 1000, 50


@dataclass
class Twin:
    """A device's state."""

    customer: int = 0
    is_online: bool = False
    firmware: str = "1.0.0"
    beats: int = 0


class Bare(DurableActor[Twin], name="bench.Bare"):
    """A device without an index."""

    async def beat(self) -> None:
        """Change nothing that is indexed."""
        self.state.beats += 1

    async def flip(self) -> None:
        """Change the indexed value."""
        self.state.is_online = not self.state.is_online


class Many(Bare, name="bench.Many"):
    """The class with all the actors."""

    by_customer = index(lambda state: (state.customer, state.is_online))


class Few(Many, name="bench.Few"):
    """The same with `SMALL` actors, in a store of their own."""


def node_of(store: str, timeout: float = 3600.0) -> Node:
    """Return a lone node."""
    return Node(discovery=[], store=store, config=NodeConfig(ask_timeout=timeout, task_slots=0))


async def fill(address: str, name: str, count: int) -> None:
    """Insert rows without entries, and on PostgreSQL the same data as an ordinary table with an index."""
    store = store_at(address)
    await store.open()
    await store.close()
    customers, columns = count // PER_CUSTOMER, "id ver lineage view owner op_id schema payload".split()  # noqa: SIM905
    rows = (
        (f'["{name}",{n}]', 2, "", 0, "", bytes(16), 1, _pack([1, vars(Twin(n % customers)), ()])) for n in range(count)
    )
    if address.startswith("sqlite"):
        with contextlib.closing(sqlite3.connect(address.removeprefix("sqlite:///"))) as file, file:
            file.executemany(f"INSERT INTO ringcast_state ({','.join(columns)}) VALUES (?,?,?,?,?,?,?,?)", rows)
            file.execute("CREATE TABLE device (id INTEGER PRIMARY KEY, customer, is_online, firmware, beats)")
            file.executemany("INSERT INTO device VALUES (?,?,0,'1.0.0',0)", ((n, n % customers) for n in range(count)))
            file.execute("CREATE INDEX by_customer ON device (customer, is_online, id)")
        return
    connection = await _asyncpg.connect(address)
    await connection.copy_records_to_table("ringcast_state", records=rows, columns=columns)
    await connection.execute(
        f"""CREATE TABLE device AS SELECT n AS id, n % {customers} AS customer, false AS is_online,
            '1.0.0'::text AS firmware, 0 AS beats FROM generate_series(0, {count - 1}) AS n;
        CREATE INDEX ON device (customer, is_online, id); ANALYZE"""
    )
    await connection.close()


async def build(store: str, count: int) -> None:
    """Be the child: call actors until the index is whole, and print the progress and the figures as JSON lines."""
    async with node_of(store, timeout=2.0) as node:

        async def whole() -> None:
            while True:
                try:
                    await node.count(Many.by_customer, 0)
                    return
                except StoreError as error:
                    done = re.search(r"([\d,]+)( of [\d,]+)? rows are done", str(error))
                    print(json.dumps({"done": int(done[1].replace(",", "")) if done else 0}), flush=True)

        building, calls, failed = asyncio.ensure_future(whole()), list[float](), 0
        while not (await asyncio.wait([building], timeout=0.05))[0] or not calls:
            began = perf_counter()
            try:
                await node.ref(Many, random.randrange(count)).beat()
            except RingcastError:
                failed += 1
            calls.append(perf_counter() - began)
        await building
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1 << (20 if sys.platform == "darwin" else 10))
        figures = {"mb": peak, "calls": len(calls), "failed": failed, "median": median(calls), "most": max(calls)}
        print(json.dumps(figures), flush=True)


async def built(store: str, count: int) -> str:
    """Have the index built by two children in turn, and describe that."""
    command = sys.executable, "-m", "benchmarks.indexes", "--build", store, "--actors", str(count)
    began, killed_at, regained = perf_counter(), 0, 0.0
    report: dict[str, Any] = {}
    while "mb" not in report:
        child = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
        assert child.stdout is not None
        started, is_second = perf_counter(), bool(killed_at)
        async for line in child.stdout:
            report = json.loads(line)
            done = report.get("done", count)
            if is_second and not regained and done >= killed_at:
                regained = perf_counter() - started
            elif not is_second and count > done >= count // 2:
                child.kill()
                killed_at = done
                break
        if await child.wait() and (is_second or not killed_at):
            raise SystemExit("the build has failed")
    kill = f"killed at {killed_at:,} rows, back there within {regained:.0f} s" if killed_at else "done before the kill"
    return (
        f"{perf_counter() - began:.0f} s, {report['mb']:.0f} MB; {report['calls']} calls meanwhile, {report['failed']} "
        f"failed, median {report['median'] * 1e3:.0f} ms, longest {report['most'] * 1e3:.0f} ms; {kill}"
    )


async def measure(large: str, small: str, count: int) -> list[Comparison]:
    """Print the figures of one kind of store, and return the comparisons."""
    await fill(large, "bench.Many", count)
    await fill(small, "bench.Few", SMALL)
    print(f"  building an index over {count:,} actors: {await built(large, count)}", flush=True)
    async with node_of(large) as node, node_of(small) as other, contextlib.AsyncExitStack() as stack:

        async def page(where: Node, by: Any, actors: int) -> None:
            customer = random.randrange(actors // PER_CUSTOMER)
            assert len([found.state async for found in where.find(by, (customer, False), limit=PAGE)]) == PAGE

        query = f"SELECT * FROM device WHERE customer = $1 AND is_online = false ORDER BY id LIMIT {PAGE}"
        if large.startswith("sqlite"):
            file = sqlite3.connect(large.removeprefix("sqlite:///"), check_same_thread=False)
            stack.callback(file.close)
            driver, fetch = "sqlite3 on a thread", partial(cast("Any", asyncio.to_thread), _all, file)
        else:
            connection = await _asyncpg.connect(large)
            stack.push_async_callback(connection.close)
            driver, fetch = "asyncpg", connection.fetch

        async def table() -> None:
            assert len(await fetch(query, random.randrange(count // PER_CUSTOMER))) == PAGE

        began = perf_counter()
        assert await node.count(Many.by_customer) == count
        print(f"  the first count after a stop of all nodes: {perf_counter() - began:.1f} s")
        many, few = partial(page, node, Many.by_customer, count), partial(page, other, Few.by_customer, SMALL)
        title = f"Finding {PAGE} of {count:,} actors by an index"
        results = [
            await compare(title, many, f"of {SMALL:,} actors", few),
            await compare(title, many, f"an indexed table with {driver}", table),
        ]
        for what, method in (("an indexed field", "flip"), ("another field", "beat")):
            turns = [itertools.cycle([getattr(node.ref(cls, n), method) for n in range(10)]) for cls in (Bare, Many)]
            base, indexed = (partial(_next_call, calls) for calls in turns)
            results.append(await compare(f"Saving a change to {what}", indexed, "no index", base))
    return results


def _all(file: sqlite3.Connection, query: str, customer: int) -> list[Any]:
    return file.execute(query.replace("$1", "?"), (customer,)).fetchall()


def _next_call(calls: Iterator[Operation]) -> Awaitable[object]:
    return next(calls)()


def main() -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--actors", type=int, default=1_000_000)
    parser.add_argument("--store", choices=["postgresql", "sqlite"], help="only this one")
    parser.add_argument("--build", help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "error")
    if options.build:
        asyncio.run(build(options.build, options.actors))
        return
    if options.store != "sqlite":
        print("PostgreSQL", flush=True)
        with postgresql_server() as large, postgresql_server() as small:
            asyncio.run(measure(large.address, small.address, options.actors))
    if options.store != "postgresql":
        print("SQLite", flush=True)
        with tempfile.TemporaryDirectory() as folder:
            asyncio.run(measure(f"sqlite:///{folder}/large.db", f"sqlite:///{folder}/small.db", options.actors))


if __name__ == "__main__":
    main()

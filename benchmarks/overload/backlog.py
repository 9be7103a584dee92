"""Measure how a node works on a backlog from each source of stored work, on real PostgreSQL.

Each piece of work is a workflow whose step inserts one row, through SQLAlchemy's pool of five connections. A caller
uses the same pool 20 times a second. Each backlog gets a process and a database of its own, and is watched from its
first row until it is done or the window is over. Actors leave memory after one idle second, so the peak excludes them.
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import time
from typing import Any, NamedTuple, cast

import asyncpg
import psutil
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from benchmarks.harness.machine import machine
from benchmarks.servers import postgresql_server
from ringcast import At, DurableActor, Node, RingcastError, handler, provided, run, using
from ringcast.runtime.durable.rows.row_names import row_id

SIZES = {
    "send": (1000, 10_000, 100_000),
    "context.send": (1000, 10_000, 100_000),
    "reminders": (1000, 10_000, 100_000),
    "resume": (1000, 10_000),
}
"""The backlogs of each source. Pace is compared with the first, and memory with the second."""

PACE_MIN = 0.7
MEMORY_MAX = 1.5
LATENCY_MAX = 20
"""The goals, as ratios."""

CALL_INTERVAL = 0.05
MESSAGES_PER_SENDER = 1000
SECONDS_TO_MIDNIGHT = 15
ORDER = "benchmarks.Order"

connect = cast("Any", asyncpg).connect
is_stalled = False
"""Whether steps wait for ever, as they do in the process that is killed."""


class BackloggedOrder(DurableActor[int], name=ORDER, idle_after=1):
    sessions: Any = provided(cast("Any", async_sessionmaker))

    async def book(self) -> None:
        if is_stalled:
            await asyncio.Event().wait()
        session = await self.context.transaction(self.sessions)
        await session.execute(text("INSERT INTO entries VALUES (:key)"), {"key": self.context.key})
        self.state += 1

    @handler(resumable=True, from_sql=True)
    async def place(self) -> None:
        await self.context.step("book", self.book)

    async def place_at(self, when: float) -> None:
        await self.context.remind("midnight", At(when), self.place)


class OrderImport(DurableActor[int], name="benchmarks.OrderImport"):
    async def send_orders(self, first: int, count: int) -> None:
        for key in range(first, first + count):
            await self.context.send(self.context.ref(BackloggedOrder, key).place)


class BacklogFigures(NamedTuple):
    """The measurements of one benchmark process. `p99` is in seconds, and `failed` counts live calls."""

    rows: int
    per_second: float
    per_cpu_second: float
    peak_mb: float
    p99: float
    failed: int


# ---- in the node's process -----------------------------------------------------------------------


async def fill(source: str, size: int, node: Node, database: Any) -> None:
    """Create a backlog for the keys from 0. The sources ``resume`` and ``idle`` need nothing."""
    if source in ("send", "killed"):
        await database.execute(f"SELECT ringcast_send('{ORDER}', n, 'place') FROM generate_series(0, {size - 1}) AS n")
    elif source == "context.send":
        for first in range(0, size, MESSAGES_PER_SENDER):
            await node.ref(OrderImport, first).send_orders(first, min(MESSAGES_PER_SENDER, size - first))
    elif source == "reminders":
        # Copying one actor's row is much quicker than calling each actor.
        midnight = time.time() + SECONDS_TO_MIDNIGHT
        await node.ref(BackloggedOrder, 0).place_at(midnight)
        await database.execute(
            """INSERT INTO ringcast_state
            SELECT copy.* FROM ringcast_state AS model, unnest($2::text[]) AS name,
                jsonb_populate_record(model, jsonb_build_object('id', name)) AS copy
            WHERE model.id = $1""",
            row_id(ORDER, 0),
            [row_id(ORDER, key) for key in range(1, size)],
        )
        await asyncio.sleep(midnight - time.time())


async def watch(size: int, seconds: float, node: Node, database: Any) -> BacklogFigures:
    """Make live calls until `size` rows are written or the window is over. With a size of 0, use the whole window."""
    memory = cast("Any", psutil).Process().memory_info
    peak = 0
    latencies: list[float] = []
    failures: list[RingcastError] = []

    async def count_rows() -> int:
        return int(await database.fetchval("SELECT count(*) FROM entries WHERE key >= 0"))

    async def call(key: int, planned_at: float) -> None:
        try:
            await using(node.ref(BackloggedOrder, key), timeout=5).book()
        except RingcastError as error:
            failures.append(error)
        latencies.append(time.monotonic() - planned_at)  # From the plan, so that a stalled loop counts.

    await node.ref(BackloggedOrder, -1).book()  # imports the driver, and connects
    async with asyncio.timeout(120):
        while size and not await count_rows():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    rows = rows_before = await count_rows()
    began = time.monotonic()
    cpu_before = time.process_time()
    async with asyncio.TaskGroup() as calls:
        for number in range(round(seconds / CALL_INTERVAL)):
            planned_at = began + number * CALL_INTERVAL
            await asyncio.sleep(planned_at - time.monotonic())
            calls.create_task(call(-1 - number % 10, planned_at))
            if number % 5 == 4:
                peak = max(peak, memory().rss)
                rows = await count_rows()
                if 0 < size <= rows:
                    break
        elapsed = time.monotonic() - began
        cpu_seconds = time.process_time() - cpu_before
    if await database.fetchval("SELECT count(*) - count(DISTINCT key) FROM entries WHERE key >= 0"):
        raise RuntimeError("a workflow has written its row twice")
    done = rows - rows_before
    p99 = sorted(latencies)[int(0.99 * len(latencies))]
    return BacklogFigures(rows, done / elapsed, done / cpu_seconds, peak / 1e6, p99, len(failures))


async def serve(address: str, source: str, size: int, seconds: float) -> None:
    """Run a node on one backlog, print its figures, and end the process as a kill would."""
    global is_stalled
    is_stalled = source == "killed"
    database = await connect(address)
    await database.execute("CREATE TABLE IF NOT EXISTS entries (key integer)")
    url = address.replace("postgresql:", "postgresql+psycopg:")
    sessions = async_sessionmaker(create_async_engine(url, pool_size=5, max_overflow=0, pool_pre_ping=True))
    node = Node(store=address, discovery=[], provide={async_sessionmaker: lambda: sessions})
    await node.start()
    await fill(source, size, node, database)
    if is_stalled:
        while node.stats()["messages_sent"] < size:  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        await asyncio.sleep(1)  # The delivered messages are deleted.
    else:
        print(json.dumps(await watch(size, seconds, node, database)), flush=True)
    os._exit(0)


# ---- in the command's process --------------------------------------------------------------------


async def recreate_database(server: str) -> str:
    """Return the address of an empty database."""
    admin = await connect(server)
    await admin.execute("DROP DATABASE IF EXISTS backlog WITH (FORCE)")
    await admin.execute("CREATE DATABASE backlog")
    await admin.close()
    return f"{server.rpartition('/')[0]}/backlog"


def measure(server: str, source: str, size: int, seconds: float) -> BacklogFigures:
    """Run the processes for one backlog."""
    address = asyncio.run(recreate_database(server))

    def run_node(part: str) -> bytes:
        command = [sys.executable, "-m", __name__, address, part, str(size), str(seconds)]
        return subprocess.check_output(command, env={"RINGCAST_LOG": "error", **os.environ}, timeout=seconds + 600)

    if source == "resume":
        run_node("killed")
    return BacklogFigures(*json.loads(run_node(source)))


def main(arguments: list[str]) -> int:
    """Print a row for each backlog. Return 1 if a goal is missed."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks overload backlog", description=__doc__)
    parser.add_argument("--sources", nargs="+", choices=SIZES, default=list(SIZES))
    parser.add_argument("--sizes", nargs="+", type=int, help="the sizes of the backlogs, in rising order")
    parser.add_argument("--seconds", type=float, default=30.0, help="the window for each backlog (default 30)")
    options = parser.parse_args(arguments)
    has_missed = False
    with postgresql_server() as server:
        idle = measure(server.address, "idle", 0, options.seconds)
        print(f"An idle node has {idle.peak_mb:.0f} MB, and answers within {idle.p99 * 1e3:.0f} ms (p99).\n")
        print("| source | backlog | done | /s | /CPU s | peak MB | live p99, ms | failed | missed |")
        print("| --- " * 9 + "|")
        for source in options.sources:
            results: list[BacklogFigures] = []
            for size in options.sizes or SIZES[source]:
                result = measure(server.address, source, size, options.seconds)
                results.append(result)
                pace = result.per_cpu_second / results[0].per_cpu_second
                memory = result.peak_mb / results[1].peak_mb if len(results) > 1 else 1.0
                latency = result.p99 / idle.p99
                goals = {
                    "pace": pace >= PACE_MIN,
                    "memory": memory <= MEMORY_MAX,
                    "live calls": latency <= LATENCY_MAX and not result.failed,
                }
                missed = [goal for goal, is_met in goals.items() if not is_met]
                has_missed |= bool(missed)
                print(
                    f"| {source} | {size:,} | {result.rows:,} | {result.per_second:.0f} "
                    f"| {result.per_cpu_second:.0f} ({pace:.2f} x) | {result.peak_mb:.0f} ({memory:.2f} x) "
                    f"| {result.p99 * 1e3:.0f} ({latency:.1f} x) | {result.failed} | {', '.join(missed) or '-'} |",
                    flush=True,
                )
    print(f"\n{machine()}")
    return int(has_missed)


if __name__ == "__main__":
    run(serve(sys.argv[1], sys.argv[2], int(sys.argv[3]), float(sys.argv[4])))

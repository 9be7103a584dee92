"""Measures resumable handlers on PostgreSQL: runs that wait, runs whose process is killed, and a long run.

    python -m benchmarks.runs [--waiting 100000] [--running 1000] [--steps 10000] [--gathered 10000]

* One run is started and left waiting for three days, and its row is copied in bulk. A node on that store and one on an
  empty store then run side by side, and the calls to both stores are counted by method. The default time includes
  the hourly search for rows of deleted actors, which begins within a node's first minute.
* A child process runs a step of each run, and is killed. The time counts from the view that no longer has it.
* The last steps of the long run take turns with the first steps of another. The ratio is the median of these pairs.
* A run has all its steps in one `gather`, goes idle, and is resumed. Its processor time is held against that of a run
  with a tenth of the steps.
"""

from __future__ import annotations

import argparse
import asyncio
import inspect
import itertools
import os
import sys
from asyncio.subprocess import PIPE
from collections import Counter
from collections.abc import Callable
from datetime import timedelta
from statistics import median
from time import perf_counter, process_time
from typing import Any, cast

import asyncpg

from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, NodeConfig, Seeds, ViewChanged, handler, run, tell
from ringcast.stores import store_at

_asyncpg = cast("Any", asyncpg)

CONFIG = NodeConfig(ask_timeout=600, task_slots=0)
PAIRS = 400

began: dict[Any, float] = {}
"""By key: when this process began the step of a `Job`."""
turns: dict[Any, asyncio.Queue[asyncio.Future[float]]] = {}
"""By key: the requests for one timed step of a `Job`."""
gathered: asyncio.Queue[float] = asyncio.Queue()
"""The processor time at which a pass of `Order.send_all` has got all outcomes."""


class Order(DurableActor[bool], name="bench.Order", idle_after=0.1):
    """Waits for days."""

    @handler(resumable=True)
    async def place(self) -> bool:
        """Return whether the order was approved in time."""
        await self.context.step("reserve", int)
        return bool(await self.context.until(lambda: self.state, timedelta(days=3), name="approval"))

    @handler(resumable=True)
    async def send_all(self, count: int) -> None:
        """Take many steps side by side, and report each pass that has got their outcomes."""
        await asyncio.gather(*(self.context.step(f"mail {number}", int, number) for number in range(count)))
        gathered.put_nowait(process_time())
        await self.context.until(lambda: self.state, name="approval")

    async def approve(self) -> None:
        """Signal the run."""
        self.state = True


class Job(DurableActor[int], name="bench.Job"):
    """Runs steps."""

    @handler(resumable=True)
    async def work(self) -> None:
        """Take a step that is recorded, and then one that only a kill ends."""
        await self.context.step("first", int)
        await self.context.step("second", _work, self.context.key)

    @handler(resumable=True)
    async def count(self, untimed: int, timed: int) -> None:
        """Take many steps, the last ones on request."""
        for number in range(untimed):
            await self.context.step(f"step {number}", int, number)
        for number in range(untimed, untimed + timed):
            answer, start = await turns[self.context.key].get(), perf_counter()
            await self.context.step(f"step {number}", int, number)
            answer.set_result(perf_counter() - start)


async def _work(key: Any) -> None:
    began[key] = perf_counter()
    if "--member" in sys.argv:
        print(flush=True)
        await asyncio.Event().wait()


async def _until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(120):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.02)


def counting(address: str, calls: Counter[str]) -> Any:
    """Return a store that counts the calls of its public methods."""
    store = store_at(address)

    def counted(name: str, method: Any) -> Any:
        async def call(*args: Any, **options: Any) -> Any:
            calls[name] += 1
            return await method(*args, **options)

        return call

    for name, method in inspect.getmembers(store, inspect.iscoroutinefunction):
        if not name.startswith("_"):
            setattr(store, name, counted(name, method))
    return store


async def waiting(address: str, empty: str, count: int, seconds: float) -> str:
    """Describe what runs that wait cost a node."""
    async with Node(discovery=[], store=address, config=CONFIG) as node:
        await tell(node.ref(Order, 0).place)
        await _until(lambda: node.stats()["state_claims"] and not node.stats()["actors"])
    connection = await _asyncpg.connect(address)
    for table in ("ringcast_state", "ringcast_item"):
        await connection.execute(
            f"""INSERT INTO {table} SELECT (jsonb_populate_record(one, jsonb_build_object('id', name))).*
            FROM {table} AS one, (SELECT format('["bench.Order",%s]', generate_series(1, {count - 1})) AS name) AS names
            WHERE one.id = '["bench.Order",0]'; ANALYZE {table}"""
        )
    assert await connection.fetchval("SELECT count(due) FROM ringcast_state WHERE id LIKE '%Order%'") == count
    await connection.close()
    busy, idle = Counter[str](), Counter[str]()
    async with (
        Node(discovery=[], store=counting(address, busy), config=CONFIG) as node,
        Node(cluster="idle", discovery=[], store=counting(empty, idle), config=CONFIG),
    ):
        await asyncio.sleep(seconds)
        text = (
            f"{node.stats()['state_claims']} activations in a node's first {seconds:.0f} s; {busy.total()} store "
            f"requests against {idle.total()} of an idle node; the excess: {dict(busy - idle)}"
        )
        await (order := node.ref(Order, count - 1)).approve()
        await _until(lambda: not node.stats()["actors"])
        connection = await _asyncpg.connect(address)
        left = await connection.fetchval("SELECT count(due) FROM ringcast_state WHERE id LIKE '%Order%'")
        await connection.close()
        assert left == count - 1, f"the copied run of {order} is real, and its signal ends it"
    return text


async def member(address: str, seed: str) -> None:
    """Be the child: host actors until the parent's end of stdin closes."""
    async with Node(cluster="killed", listen="127.0.0.1:0", discovery=[Seeds([seed])], store=address, config=CONFIG):
        await asyncio.to_thread(sys.stdin.read)


async def killed(address: str, count: int) -> str:
    """Describe how soon runs go on after their process was killed."""
    async with Node(cluster="killed", listen="127.0.0.1:0", discovery=[], store=address, config=CONFIG) as node:
        command = sys.executable, "-m", "benchmarks.runs", "--member", address, node.address
        child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
        assert child.stdout is not None
        try:
            await node.wait_for_members(2, 120)
            started, keys = 0, itertools.count()
            while started < count:
                if (await node.locate(job := node.ref(Job, next(keys)))).id != node.id:
                    await tell(job.work)
                    started += 1
            for _ in range(count):
                await asyncio.wait_for(child.stdout.readline(), 120)
            assert not began, "all runs are in the child"
            events, kill = node.events(), perf_counter()
        finally:
            child.kill()
        async for event in events:
            if isinstance(event, ViewChanged) and len(event.view.members) == 1:
                break
        takeover = perf_counter()
        await _until(lambda: len(began) == count)
        await child.wait()
    first, last = min(began.values()) - takeover, max(began.values()) - takeover
    return f"all go on {first:.2f} to {last:.2f} s after the takeover, which took {takeover - kill:.2f} s"


async def long_run(address: str, steps: int) -> str:
    """Describe how many times as long a late step takes as an early one."""

    async def step(key: str) -> float:
        turns[key].put_nowait(answer := asyncio.get_running_loop().create_future())
        return float(await answer)

    pairs = min(PAIRS, steps // 2)
    turns.update(early=asyncio.Queue(), late=asyncio.Queue())
    async with Node(discovery=[], store=address, config=CONFIG) as node:
        runs = asyncio.gather(node.ref(Job, "early").count(0, pairs), node.ref(Job, "late").count(steps - pairs, pairs))
        times = [(await step("early"), await step("late")) for _ in range(pairs)]
        await runs
    early, late = (median(column) * 1e3 for column in zip(*times, strict=True))
    return f"{median(b / a for a, b in times):.2f} x an early one ({late:.2f} ms against {early:.2f} ms)"


async def side_by_side(address: str, steps: int) -> str:
    """Compare the processor time of a step among many in one `gather` with that among a tenth as many."""
    async with Node(discovery=[], store=address, config=CONFIG) as node:

        async def seconds(count: int) -> tuple[float, float]:
            order, start = node.ref(Order, count), process_time()
            await tell(order.send_all, count)
            first = await gathered.get() - start
            while node.stats()["actors"]:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            start = process_time()
            await order.approve()
            return first / count, (await gathered.get() - start) / count

        few, many = await seconds(steps // 10), await seconds(steps)
    return f"{many[0] / few[0]:.2f} x one among {steps // 10:,}, and {many[1] / few[1]:.2f} x in a resumption"


async def measure(options: argparse.Namespace, address: str) -> None:
    """Print the figures. Each has a database of its own."""
    connection = await _asyncpg.connect(address)

    async def database(name: str) -> str:
        await connection.execute(f"CREATE DATABASE {name}")
        return f"{address.rpartition('/')[0]}/{name}"

    if options.waiting:
        text = await waiting(await database("waiting"), await database("idle"), options.waiting, options.seconds)
        print(f"{options.waiting:,} runs that wait for days: {text}", flush=True)
    if options.running:
        text = await killed(await database("killed"), options.running)
        print(f"the process of {options.running:,} running runs is killed: {text}", flush=True)
    if options.steps:
        text = await long_run(await database("steps"), options.steps)
        print(f"a step late in a run of {options.steps:,}: {text}", flush=True)
    if options.gathered:
        text = await side_by_side(await database("gathered"), options.gathered)
        print(f"a step among {options.gathered:,} in one gather: {text}", flush=True)
    await connection.close()


def main() -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--waiting", type=int, default=100_000, help="runs that wait; 0 leaves this out")
    parser.add_argument("--seconds", type=float, default=70, help="how long they are watched")
    parser.add_argument("--running", type=int, default=1000, help="runs whose process is killed; 0 leaves this out")
    parser.add_argument("--steps", type=int, default=10_000, help="steps of the long run; 0 leaves this out")
    parser.add_argument("--gathered", type=int, default=10_000, help="steps in one gather; 0 leaves this out")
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

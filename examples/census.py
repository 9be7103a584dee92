"""Count every identifier of Python's standard library on several nodes, and kill one on the way.

    python examples/census.py [--nodes 3] [--kill 1] [--limit FILES] [--json] [--watch]

Expect a progress bar, a node that is killed when 40 % is done, and a report that ends with
``exact match: yes``: the counts of the cluster against those of a single process. Takes well
under a minute. The first line is the address of the dashboard. With ``--watch`` the demo goes on
until Ctrl-C, and kills and replaces a node every 20 seconds.

The actors are in demo/actors.py, which is the file to read first. This one calls them, kills nodes and checks the
result. It hosts nothing: the actors run in child processes that find each other by zeroconf, and share one SQLite file.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import statistics
import sys
import sysconfig
import tempfile
import threading
import time
from collections import Counter
from collections.abc import AsyncGenerator
from dataclasses import asdict
from pathlib import Path
from typing import IO

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from ringcast import CallError, ConfigError, Node, StoreError, run

sys.path.append(str(Path(__file__).resolve().parent.parent))  # a script finds only its own folder

from examples.demo.actors import SHARDS, SKIPPED, FileCounter, Shard, Tally, identifiers
from examples.demo.processes import Child, node_processes, start
from examples.demo.report import Report, show

BATCH = 16
"""Modules that are counted by one call: each merge saves its shard."""
IN_FLIGHT = 8
"""Batches that are being counted at any time."""
FIRST_KILL, LAST_KILL = 0.4, 0.8
"""Shares of the modules that are done when the first node is killed, and before which the last one is."""
PROBED_FILES = 20
"""Batches of a killed node that are probed for its pause, beside its shards."""
RETRY = 0.01
"""Seconds before a call that failed is tried again."""
LIMIT = 120.0
"""Seconds after which the census gives up; it takes about a fifth of that."""
WATCH_STEP = 10.0
"""With ``--watch``, the seconds before a node is killed, and before it is replaced."""


def standard_library(limit: int | None) -> list[str]:
    """Return the path of each module of the running interpreter's own library, its tests included."""
    root = Path(sysconfig.get_path("stdlib"))
    files = sorted(path.relative_to(root) for path in root.rglob("*.py"))
    own = [path for path in files if not {"site-packages", "dist-packages"} & set(path.parts)]
    return [str(root / path) for path in own[:limit]]


# ---- the child processes


async def serve(cluster: str, store: str) -> None:
    """Host the actors until the driver closes our stdin, or dies."""
    print(os.getpid(), flush=True)
    async with Node(cluster=cluster, store=store) as node:
        print(node.id, flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        print(node.stats()["state_replays"], flush=True)
        await asyncio.to_thread(sys.stdin.read)


def end_with_driver() -> None:
    os.read(0, 1)  # returns when the driver closes our stdin, or dies
    os._exit(1)


def count_alone(limit: int | None) -> None:
    """Count in a single process, with no ringcast."""
    json.dump(Counter(name for path in standard_library(limit) for name in identifiers(path)), sys.stdout)


# ---- the driver


async def pause_of(ref: Shard | FileCounter, since: float) -> float:
    """Return how long after `since` the actor answers again."""
    while True:
        try:
            await ref.ping()
            return time.perf_counter() - since
        except CallError, StoreError:
            await asyncio.sleep(RETRY)


class Census:
    """Drives one count from a node that hosts nothing."""

    def __init__(self, node: Node, children: list[Child], files: list[str], kill: int) -> None:
        self._node = node
        self._children = {child.pid: child for child in children}
        self._batches = [files[i : i + BATCH] for i in range(0, len(files), BATCH)]
        span = (LAST_KILL - FIRST_KILL) / max(kill, 1)
        self._kills = [int(len(files) * (FIRST_KILL + span * i)) for i in range(kill)]
        self._pauses: list[asyncio.Task[float]] = []
        self._done = 0
        self.report = Report(nodes=len(children), files=len(files))

    async def run(self, progress: Progress) -> Counter[str]:
        """Count everything; return the counts."""
        self._start = time.perf_counter()
        bar = progress.add_task("counting", total=self.report.files)
        waiting = iter(enumerate(self._batches))

        async def work() -> None:
            for number, paths in waiting:
                pid = await self._count(number, paths)
                self._children[pid].files += len(paths)
                self.report.messages += 1 + SHARDS
                self._done += len(paths)
                progress.update(bar, advance=len(paths))
                if self._kills and self._done >= self._kills[0]:
                    del self._kills[0]
                    await self._kill_one()

        async with asyncio.TaskGroup() as workers:
            for _ in range(IN_FLIGHT):
                workers.create_task(work())
        tallies = await asyncio.gather(*[self._node.ref(Shard, i).tally() for i in range(SHARDS)])
        self.report.messages += SHARDS
        counts: Counter[str] = Counter()
        for tally in tallies:
            counts.update(tally.counts)
        await self._summarize(counts, tallies)
        return counts

    async def _count(self, number: int, paths: list[str]) -> int:
        while True:
            try:
                return await self._node.ref(FileCounter, number).count(paths)
            except CallError, StoreError:  # the node of the batch is gone, or one of the shards did not answer
                self.report.calls_failed += 1
                await asyncio.sleep(RETRY)

    # ---- the kill

    async def _kill_one(self) -> None:
        victim = random.choice([c for c in self._children.values() if c.killed_after is None])
        shards = [self._node.ref(Shard, i) for i in range(SHARDS)]
        counters = [self._node.ref(FileCounter, number) for number in range(len(self._batches))]
        hit = [ref for ref in shards if (await self._node.locate(ref)).id == victim.node]
        read = [ref for ref in counters if (await self._node.locate(ref)).id == victim.node]
        probed: list[Shard | FileCounter] = [*hit, *random.sample(read, min(PROBED_FILES, len(read)))]
        victim.process.kill()
        now = time.perf_counter()
        victim.killed_after = round(now - self._start, 3)
        self._pauses += [asyncio.create_task(pause_of(ref, now)) for ref in probed]

    async def _summarize(self, counts: Counter[str], tallies: list[Tally]) -> None:
        report = self.report
        pauses = await asyncio.gather(*self._pauses)
        report.seconds = round(time.perf_counter() - self._start, 3)
        report.messages += len(pauses)
        report.messages_per_second = int(report.messages / report.seconds)
        report.files_skipped = counts[SKIPPED]
        report.identifiers = counts.total()
        report.different = len(counts)
        report.most_used = dict(counts.most_common(5))
        report.work = [
            {"node": child.node, "pid": pid, "files": child.files, "killed_after": child.killed_after}
            for pid, child in self._children.items()
        ]
        report.claims = sum(t.activations for t in tallies)
        report.merges = sum(t.merges for t in tallies)
        report.restarts = report.claims - SHARDS
        report.replays = sum([await child.replays() for child in self._children.values()])
        report.view = self._node.view.number
        report.keys_probed = len(pauses)
        if pauses:
            report.pause_longest = round(max(pauses), 3)
            report.pause_median = round(statistics.median(pauses), 3)


@contextlib.asynccontextmanager
async def driver_node(cluster: str, console: Console) -> AsyncGenerator[Node]:
    """Run the node that drives the demo. It serves the dashboard, if that is installed."""
    try:
        node = Node(cluster=cluster, hosts=[], labels={"role": "driver"}, http="127.0.0.1:0")
    except ConfigError:
        node = Node(cluster=cluster, hosts=[])
    async with node:
        if not console.stderr or console.is_terminal:  # a program that reads --json gets nothing else
            where = f"http://{node.http_address}/" if node.http_address else "needs pip install 'ringcast[http]'"
            console.print(f"{'dashboard':>12}  {where}", markup=False)
        yield node


async def watch(nodes: int, kill: int, limit: int | None, console: Console, log: IO[bytes], folder: str) -> None:
    """Count at an easy pace until interrupted, while nodes are killed and replaced."""
    cluster = f"census-{os.getpid()}"
    store = f"sqlite:///{folder}/state.db"

    async def count(node: Node) -> None:
        for number, path in enumerate(itertools.cycle(standard_library(limit))):
            with contextlib.suppress(CallError, StoreError):
                await node.ref(FileCounter, number).count([path])
            await asyncio.sleep(0.1)

    async with node_processes(nodes, cluster, store, log) as children, driver_node(cluster, console) as node:
        for child in children:
            child.node = await child.line()
        await node.wait_for_members(nodes + 1, timeout=30)
        console.print(f"{'counting':>12}  on {nodes} nodes, until Ctrl-C")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(count(node))
            while kill:
                await asyncio.sleep(WATCH_STEP)
                victim = children[0]
                shards = [node.ref(Shard, i) for i in range(SHARDS)]
                hit = [ref for ref in shards if (await node.locate(ref)).id == victim.node]
                victim.process.kill()
                pauses = await asyncio.gather(*[pause_of(ref, time.perf_counter()) for ref in hit])
                back = f"its {len(hit)} shards were back after {max(pauses, default=0):.2f} s"
                console.print(f"{'killed':>12}  node {victim.node}; {back}", highlight=False)
                await children.pop(0).end()
                await asyncio.sleep(WATCH_STEP)
                children.append(new := Child(await start("--node", cluster, "--store", store, log=log)))
                await new.started()
                new.node = await new.line()
                console.print(f"{'started':>12}  node {new.node}", highlight=False)


async def census(nodes: int, kill: int, limit: int | None, console: Console, log: IO[bytes], folder: str) -> Report:
    cluster = f"census-{os.getpid()}"
    store = f"sqlite:///{folder}/state.db"
    files = standard_library(limit)
    alone = await start("--alone", *(["--limit", str(limit)] if limit else []), log=log)
    assert alone.stdout
    answer = asyncio.create_task(alone.stdout.read())
    progress = Progress(
        TextColumn("{task.description:>20}"),
        BarColumn(40),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        console=console,
        disable=not console.is_terminal,
    )
    try:
        async with asyncio.timeout(LIMIT), node_processes(nodes, cluster, store, log) as children:
            ready = time.perf_counter()
            async with driver_node(cluster, console) as node:
                await node.wait_for_members(nodes + 1, timeout=30)
                found = time.perf_counter() - ready
                for child in children:
                    child.node = await child.line()
                with progress:
                    driver = Census(node, children, files, kill)
                    counts = await driver.run(progress)
            expected = Counter[str](json.loads(await answer))
    finally:
        answer.cancel()
        with contextlib.suppress(ProcessLookupError):
            alone.kill()
        await alone.wait()
    driver.report.found_each_other_after = round(found, 3)
    driver.report.exact_match = counts == expected
    return driver.report


def main() -> int:
    parser = argparse.ArgumentParser(description="Count every identifier of the standard library on several nodes.")
    parser.add_argument("--nodes", type=int, default=3, help="node processes")
    parser.add_argument("--kill", type=int, default=1, help="how many of them to kill; the last survives")
    parser.add_argument("--limit", type=int, help="maximum number of files")
    parser.add_argument("--json", action="store_true", help="print the report as one object")
    parser.add_argument("--watch", action="store_true", help="go on until Ctrl-C, to be watched on the dashboard")
    parser.add_argument("--node", metavar="CLUSTER", help=argparse.SUPPRESS)
    parser.add_argument("--store", help=argparse.SUPPRESS)
    parser.add_argument("--alone", action="store_true", help=argparse.SUPPRESS)
    given = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "error")  # a lost node would be told of across the bar
    if given.node:
        run(serve(given.node, given.store))
        return 0
    if given.alone:
        threading.Thread(target=end_with_driver, daemon=True).start()
        count_alone(given.limit)
        return 0
    if not (given.nodes >= 1 and 0 <= given.kill < given.nodes and (given.limit is None or given.limit >= 1)):
        parser.error("it takes --nodes of at least 1, --kill of less than that, and --limit of at least 1")
    with tempfile.TemporaryFile() as log, tempfile.TemporaryDirectory() as folder:
        try:
            arguments = given.nodes, given.kill, given.limit, Console(stderr=given.json), log, folder
            if given.watch:
                run(watch(*arguments))
                return 0
            report = run(census(*arguments))
        except KeyboardInterrupt:
            return 0 if given.watch else 130
        except BaseException as error:
            log.seek(0)
            sys.stderr.write(log.read().decode(errors="replace"))
            if type(error) is TimeoutError and not error.args:  # asyncio's own timeout has no message
                error.add_note("The census did not finish in time. On a slow or busy machine, try --limit 100.")
            raise
    if given.json:
        print(json.dumps(asdict(report), indent=2))
    else:
        show(report, Console())
    return 0 if report.exact_match else 1


if __name__ == "__main__":
    sys.exit(main())

"""Measure whole clusters of real nodes on this machine: ``python -m benchmarks cluster [SIZE ...]``.

Each node is a process with TLS, the lan profile, one actor class, no store and no calls. The processes are forked, as
under ``gunicorn --preload``, so that no step measures imports. The cluster starts ten nodes at a time, and idles. Then
a node is killed and another joins, three times. At last a pod is replaced: its successors start, and then it leaves.

A step ends when all nodes have a view of exactly the living ones, and serve all their keys. Its CPU time includes the
gossip that follows, and excludes what the node would have used idle. The nodes share this machine's cores, so a
cluster that loses leases has saturated them. Its figures then describe the machine.
"""

import argparse
import asyncio
import contextlib
import gc
import importlib
import multiprocessing
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection, wait
from statistics import median
from typing import Any, NamedTuple, cast

import psutil

from benchmarks.harness import counter
from benchmarks.harness.comparison import markdown
from ringcast import LeaseLost, Node, NodeConfig, Seeds, ViewChanged, run
from ringcast.security.secret import Secret, new_key

SIZES = (10, 30)

WAVE = 10
POD = 4
"""The nodes that start together, and those of a pod."""

TRIALS = 3
IDLE_SECONDS = 8.0
QUIET_SECONDS = 2.0
"""The time for the gossip after a step."""
CLUSTER_SECONDS = 130.0
"""A cluster that takes longer for all its steps is given up."""


class Serves(NamedTuple):
    """A node's report that it serves all of its keys under a view."""

    node_id: str
    address: str
    view_number: int
    members: frozenset[str]


class Usage(NamedTuple):
    """A node's answer to the request "usage"."""

    cpu_seconds: float
    leases_lost: int


class Step(NamedTuple):
    """What a step took. `cpu_seconds` is the median of the nodes that ran before and after it."""

    seconds: float
    views: int
    cpu_seconds: float


@dataclass(frozen=True)
class ClusterFigures:
    """The results for one size. The idle CPU time, as a share of a core, and the open files are listed by node."""

    start: Step
    idle_cpu: list[float]
    open_files: list[int]
    kills: list[Step]
    joins: list[Step]
    pod: Step
    leases_lost: int


class SaturatedError(Exception):
    """The cluster did not get through its steps in time, or one of its nodes gave up."""


# ---- in a node's process -------------------------------------------------------------------------


async def _serve(pipe: Connection, options: dict[str, Any]) -> None:
    """Run a node, report each view that it serves, and answer requests until one says "leave"."""
    requests: asyncio.Queue[str] = asyncio.Queue()
    leases_lost = 0

    def read_request() -> None:
        try:
            requests.put_nowait(pipe.recv())
        except EOFError, OSError:
            os._exit(1)  # the benchmark has ended

    async def report(node: Node) -> None:
        while not node.ready or (stats := node.stats())["partitions_opening"] or stats["partitions_draining"]:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        view = node.view
        pipe.send(Serves(node.id, node.address, view.number, frozenset(member.id for member in view.members)))

    async def follow(node: Node) -> None:
        nonlocal leases_lost
        events = node.events()
        reporting = asyncio.create_task(report(node))
        async for event in events:
            if isinstance(event, LeaseLost):
                leases_lost += 1
            elif isinstance(event, ViewChanged):
                reporting.cancel()
                reporting = asyncio.create_task(report(node))

    asyncio.get_running_loop().add_reader(pipe.fileno(), read_request)
    async with Node(**options) as node:
        following = asyncio.create_task(follow(node))
        while await requests.get() != "leave":
            # A node that was removed has lost its lease too, even if it rejoined before the event was due.
            pipe.send(Usage(time.process_time(), max(leases_lost, int(node.stats().get("membership_fences", 0)))))
        following.cancel()


def _run_node(pipe: Connection, inherited: list[Connection], options: dict[str, Any]) -> None:
    for other in inherited:
        other.close()  # or the nodes would not notice the end of the benchmark
    run(_serve(pipe, options))


# ---- in the benchmark's process ------------------------------------------------------------------


class ForkedNode:
    """A node's process, and its latest reports."""

    def __init__(self, options: dict[str, Any], others: Sequence[ForkedNode]) -> None:
        self.serves: Serves | None = None
        self.usage = Usage(0.0, 0)
        self.is_asked = False
        self.pipe, theirs = multiprocessing.Pipe()
        inherited = [self.pipe, *(other.pipe for other in others)]
        self.process = multiprocessing.get_context("fork").Process(target=_run_node, args=(theirs, inherited, options))
        self.process.start()
        theirs.close()

    def read(self) -> None:
        try:
            report = self.pipe.recv()
        except EOFError, OSError:
            raise SaturatedError("a node has ended; its error is printed above") from None
        if isinstance(report, Serves):
            self.serves = report
        else:
            self.usage = report
            self.is_asked = False

    def kill(self) -> None:
        self.process.kill()
        self.process.join()


class ForkedCluster:
    """The steps of the benchmark, for one cluster."""

    def __init__(self) -> None:
        self._living: list[ForkedNode] = []
        self._started: list[ForkedNode] = []
        self._secret = Secret((new_key(time.time()),)).render().encode()
        self._deadline = time.monotonic() + CLUSTER_SECONDS
        self._idle_share = 0.0

    def close(self) -> None:
        for node in self._started:
            node.kill()
            node.pipe.close()

    def measure(self, size: int, *, is_quick: bool) -> ClusterFigures:
        self._add(1)
        start = self._step(lambda: self._grow(size))
        idle_cpu = self._idle(1.0 if is_quick else IDLE_SECONDS)
        open_files = [cast("Any", psutil).Process(node.process.pid).num_fds() for node in self._living]
        kills: list[Step] = []
        joins: list[Step] = []
        for _ in range(1 if is_quick else TRIALS):
            kills.append(self._step(self._kill_youngest))
            joins.append(self._step(lambda: self._add(1)))
        pod = self._step(self._replace_oldest_pod)
        leases_lost = sum(node.usage.leases_lost for node in self._started)
        return ClusterFigures(start, idle_cpu, open_files, kills, joins, pod, leases_lost)

    def _step(self, work: Callable[[], None]) -> Step:
        cpu_before = self._cpu_seconds()
        view_before = self._view_number()
        began = time.monotonic()
        work()
        seconds = time.monotonic() - began
        self._sleep(QUIET_SECONDS)
        idle_seconds = self._idle_share * (time.monotonic() - began)
        used = [cpu - cpu_before[node] for node, cpu in self._cpu_seconds().items() if node in cpu_before]
        return Step(seconds, self._view_number() - view_before, median(used) - idle_seconds)

    def _idle(self, seconds: float) -> list[float]:
        self._sleep(seconds / 2)  # the gossip about a start takes longer than that about one node
        before = self._cpu_seconds()
        began = time.monotonic()
        self._sleep(seconds)
        after = self._cpu_seconds()
        shares = [(after[node] - before[node]) / (time.monotonic() - began) for node in self._living]
        self._idle_share = median(shares)
        return shares

    # Changes

    def _grow(self, size: int) -> None:
        while len(self._living) < size:
            self._add(min(WAVE, size - len(self._living)))

    def _add(self, count: int) -> None:
        seeds = [node.serves.address for node in self._living[-3:] if node.serves is not None]
        options = {
            "cluster": "benchmark",
            "secret": self._secret,
            "listen": "127.0.0.1:0",
            "discovery": [Seeds(seeds)] if seeds else [],
            "hosts": [counter],
            "config": NodeConfig(profile="lan"),
        }
        for _ in range(count):
            node = ForkedNode(options, self._started)
            self._started.append(node)
            self._living.append(node)
        self._wait_until(self._is_whole)

    def _kill_youngest(self) -> None:
        self._living.pop().kill()
        self._wait_until(self._is_whole)

    def _replace_oldest_pod(self) -> None:
        pod = self._living[: min(POD, len(self._living) // 2)]
        self._add(len(pod))
        for node in pod:
            self._living.remove(node)
            node.pipe.send("leave")
        self._wait_until(self._is_whole)

    # Reports

    def _is_whole(self) -> bool:
        reports = [node.serves for node in self._living if node.serves is not None]
        ids = frozenset(report.node_id for report in reports)
        return len(reports) == len(self._living) and all(report.members == ids for report in reports)

    def _view_number(self) -> int:
        return max(node.serves.view_number for node in self._living if node.serves is not None)

    def _cpu_seconds(self) -> dict[ForkedNode, float]:
        for node in self._living:
            node.is_asked = True
            node.pipe.send("usage")
        self._wait_until(lambda: not any(node.is_asked for node in self._living))
        return {node: node.usage.cpu_seconds for node in self._living}

    def _sleep(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self._wait_until(lambda: time.monotonic() >= end)

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        """Read the nodes' reports until the condition holds."""
        while not condition():
            if time.monotonic() > self._deadline:
                raise SaturatedError(f"{len(self._living)} nodes did not finish within {CLUSTER_SECONDS:g} s")
            ready = wait([node.pipe for node in self._living], timeout=0.1)
            for node in self._living:
                if node.pipe in ready:
                    node.read()


def measure(size: int, *, is_quick: bool = False) -> ClusterFigures:
    """Run a cluster of `size` nodes through all steps.

    Raises:
        SaturatedError: If that takes longer than `CLUSTER_SECONDS`, or a node ends.
    """
    # A node imports these only when it starts.
    for module in ("ringcast.discovery.membership", "ringcast.security.authority", "uvloop"):
        importlib.import_module(module)
    gc.freeze()  # or each node's collections would copy the pages that the processes share
    with contextlib.closing(ForkedCluster()) as cluster:
        return cluster.measure(size, is_quick=is_quick)


def _cells(figures: ClusterFigures) -> dict[str, str]:
    def change(steps: list[Step]) -> str:
        seconds = median(step.seconds for step in steps)
        cpu_ms = 1000 * median(step.cpu_seconds for step in steps)
        return f"{seconds:.2f} s, {cpu_ms:.0f} ms"

    return {
        "Start: time, and views": f"{figures.start.seconds:.1f} s, {figures.start.views}",
        "Idle CPU, median and busiest node": f"{median(figures.idle_cpu):.1%}, {max(figures.idle_cpu):.1%}",
        "Open files, median and busiest node": f"{median(figures.open_files):.0f}, {max(figures.open_files)}",
        "A node is killed: time, and CPU per node": change(figures.kills),
        "A node joins: time, and CPU per node": change(figures.joins),
        "A pod is replaced: time, and views": f"{figures.pod.seconds:.1f} s, {figures.pod.views}",
        "Leases lost in all steps": str(figures.leases_lost),
    }


def cluster_table(results: dict[int, ClusterFigures]) -> str:
    columns = [_cells(figures) for figures in results.values()]
    lines = [[title, *(column[title] for column in columns)] for title in columns[0]]
    return markdown(["Real nodes", *map(str, results)], lines)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks cluster", description=__doc__)
    parser.add_argument("sizes", nargs="*", type=int, default=SIZES, metavar="SIZE", help="default: 10 and 30")
    parser.add_argument("--quick", action="store_true", help="idle briefly, and kill only one node")
    options = parser.parse_args(arguments)
    if min(options.sizes) < 4:
        parser.error("a cluster needs at least 4 nodes")
    os.environ.setdefault("RINGCAST_LOG", "error")
    print(cluster_table({size: measure(size, is_quick=options.quick) for size in options.sizes}))
    return 0

"""Asks and tells to a warm actor, with TLS, beside the bare programs of `benchmarks.limits`.

Only the baseline of sequential remote asks is encrypted; T2 and T3 are not. A *general* handler contains an ``await``,
and a *simple* one does not. The baselines run in processes without a node.

Concurrent remote asks gain from a second core, and their baseline does not. The kernel sometimes keeps both processes
on one core, so that work is also measured with each process pinned to its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from statistics import median
from typing import NamedTuple

from benchmarks.__main__ import cores
from benchmarks.__main__ import run as run_module
from benchmarks.child import Child, pin
from benchmarks.comparison import Comparison
from benchmarks.counters import HANDLERS
from benchmarks.ours import CLUSTER, measured
from benchmarks.workloads import Measurement, count_of
from ringcast import Node, Seeds, run


class Work(NamedTuple):
    """A workload, its baseline, and the goals for a simple and for a general handler."""

    name: str
    title: str
    baseline: str
    goals: tuple[float, float]
    cores: str = ""
    """The caller's and the server's core, as in ``1,0``."""


LOCAL = (
    Work("L2", "local ask, one at a time", "P3", (2.5, 0.5)),
    Work("L3", "local ask, 1,000 in flight", "P2", (0.85, 0.42)),
)
REMOTE = (
    Work("R1", "remote ask, one at a time, p50", "T1", (1.3, 1.3)),
    Work("R2", "remote ask, 256 in flight", "T2", (1.0, 0.9)),
    Work("R3", "remote tell", "T3", (0.8, 0.5)),
)


async def compare(node: Node, work: Work, rounds: int, scale: float) -> list[Comparison]:
    is_latency = work.name == "R1"
    module = "speed._tls_echo" if is_latency else "limits"
    bare: list[Measurement] = []
    ours: dict[str, list[Measurement]] = {handler: [] for handler in HANDLERS}
    for _ in range(rounds):
        bare += await asyncio.to_thread(run_module, module, work.baseline, str(scale), work.cores)
        for handler, cls in HANDLERS.items():
            ours[handler].append(await measured(node, work.name, cls, count_of(work.name, scale)))

    def figure(runs: list[Measurement]) -> float:
        return median((one.p50_us or 0.0) if is_latency else one.rate for one in runs)

    def row(handler: str, goal: float) -> Comparison:
        name = f"{work.title}, {handler} handler"
        if is_latency:
            return Comparison(name, "µs", figure(ours[handler]), "T1 with TLS", figure(bare), at_most=goal)
        return Comparison(name, "/s", figure(ours[handler]), work.baseline, figure(bare), at_least=goal)

    return list(map(row, HANDLERS, work.goals))


async def compare_all(works: Iterable[Work], server: str | None, rounds: int, scale: float) -> list[Comparison]:
    async with Node(
        cluster=CLUSTER,
        discovery=[Seeds([server])] if server else [],
        bootstrap="join" if server else "auto",
        hosts=[] if server else None,
    ) as node:
        return [row for work in works for row in await compare(node, work, rounds, scale)]


def measure(rounds: int, scale: float) -> Iterable[Comparison]:
    yield from run(compare_all(LOCAL, None, rounds, scale))
    with Child("benchmarks.ours", None, "TLS") as child:
        yield from run(compare_all(REMOTE, child.address, rounds, scale))
    if two := cores("p"):
        caller, server = map(int, two.split(","))
        pin(caller)
        pinned = REMOTE[1]._replace(title=f"{REMOTE[1].title}, a core each", cores=two)
        with Child("benchmarks.ours", server, "TLS") as child:
            yield from run(compare_all([pinned], child.address, rounds, scale))

"""A second run of a seed: machines with the default settings and no store, whose cables flap and whose disks fail.

The main run has a store, and its load is too costly for minutes of outages. This one has only a few counters, which
every node calls, whichever cluster it is in. So activations are counted across all clusters of one name.

The manual allows a second cluster if a node without `expect` starts while it is cut off. Only nodes with `expect` are
therefore restarted during an outage, and no second activation has an excuse.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from ringcast import Actor, CallError, Node, using
from ringcast.testing import Cluster, ClusterNode, Quality, cluster, run

from ..sick_machines import brief_contact, hanging_disk, read_only_disk
from .checks.promises import Violation
from .record import record

KEYS = range(6)
ROUNDS = 2
OUTAGES = (2.0, 4.0, 6.0, 12.0, 12.0, 20.0)
"""In seconds. A node that forgets its cluster founds another after 8."""


@dataclass
class CounterHistory:
    """What the activations of one key have done, in all clusters."""

    nodes: list[str] = field(default_factory=list[str])
    """The node of each activation, in the order of their starts."""
    overlaps: list[str] = field(default_factory=list[str])
    saved: list[int] = field(default_factory=list[int])


histories: dict[int, CounterHistory] = {}


class LanCounter(Actor, name="swarm.LanCounter"):
    async def on_start(self) -> None:
        self.history = histories[self.context.key]
        self.history.nodes.append(self.context.node_id)
        self.number = len(self.history.nodes)

    async def touch(self) -> None:
        if self.number != len(self.history.nodes):
            self.history.overlaps.append(f"ran on {self.context.node_id} after it began on {self.history.nodes[-1]}")

    async def count(self) -> None:
        await self.touch()
        count = await self.context.last_checkpoint(0) + 1
        await self.context.checkpoint(count)
        self.history.saved.append(count)


async def _call_counters(node: Node) -> None:
    async def call(key: int) -> None:
        counter = using(node.ref(LanCounter, key), timeout=1)
        with contextlib.suppress(CallError):
            # Most keys save nothing, so that they keep running while a disk hangs.
            await (counter.count() if key == 0 else counter.touch())

    await asyncio.gather(*map(call, KEYS))


class BareLan:
    """The load and the faults."""

    def __init__(self, c: Cluster) -> None:
        self._c = c
        self._rng = record.random("bare lan")
        self._size = self._rng.choice([2, 3, 3, 3, 4, 5])
        self._has_disks = self._rng.random() < 0.6
        self._has_expect = self._has_disks and self._rng.random() < 0.3
        self._starts: dict[ClusterNode, asyncio.Task[None]] = {}

    async def run(self) -> None:
        c = self._c
        options: dict[str, object] = {}
        if self._has_disks:
            options["data_dir"] = "/data"
        if self._has_expect:
            options["expect"] = self._size
        await asyncio.gather(*(c.add(**options) for _ in range(self._size)))
        await c.settled()
        for _ in range(ROUNDS):
            await self._round()
            await asyncio.gather(*self._starts.values())
            self._starts.clear()
            # The simulator draws all losses of a segment when that is sent, so they can outlast the repair by minutes.
            await asyncio.sleep(max(c.sim.network.resends_until - c.now, 0))
            await c.settled()
            await self._load(2.0)
        for key in KEYS:
            await c.node(0).ref(LanCounter, key).count()

    async def _round(self) -> None:
        c = self._c
        rng = self._rng
        loose = rng.sample(c.nodes, rng.choice([1, 1, 2]))
        sick = None
        with contextlib.ExitStack() as repair:
            if self._has_disks and rng.random() < 0.5:
                sick = rng.choice(c.nodes)
                disk_fault = rng.choice([read_only_disk, hanging_disk])
                self._note(disk_fault.__name__, sick)
                repair.enter_context(disk_fault(c, sick))
            for _ in range(rng.randint(2, 4)):
                cut_off = rng.sample(loose, rng.randint(1, len(loose)))
                await self._disconnect(cut_off)
                # A node refuses to start on a failing disk.
                if self._has_expect and not self._starts and cut_off[0] is not sick and rng.random() < 0.3:
                    await self._restart(cut_off[0])
                await self._load(rng.choice(OUTAGES))
                self._note("heal")
                await c.heal()
                await brief_contact(self._started(loose), rng)

    async def _disconnect(self, nodes: list[ClusterNode]) -> None:
        c = self._c
        kind = self._rng.choice(["partition", "partition", "partition", "mute", "deaf", "loss"])
        self._note(kind, *nodes)
        paths = [(node, other) for node in nodes for other in c.nodes if other not in nodes]
        for node, other in paths:
            if kind in ("partition", "mute"):
                await c.cut(node, other)
            if kind in ("partition", "deaf"):
                await c.cut(other, node)
            if kind == "loss":
                await c.degrade(node, other, Quality(loss=0.4))
                await c.degrade(other, node, Quality(loss=0.4))

    async def _restart(self, node: ClusterNode) -> None:
        self._note("restart", node)
        await self._c.kill(node)
        self._starts[node] = asyncio.create_task(self._c.start(node))

    def _started(self, nodes: list[ClusterNode]) -> list[ClusterNode]:
        return [node for node in nodes if node not in self._starts or self._starts[node].done()]

    async def _load(self, seconds: float) -> None:
        end = self._c.now + seconds
        while self._c.now < end:
            await asyncio.gather(asyncio.sleep(1), *(node.run(_call_counters) for node in self._started(self._c.nodes)))

    def _note(self, fault: str, *nodes: ClusterNode) -> None:
        now = self._c.now
        record.bare_lan_log.append((now, f"{now:10.6f} FAULT {fault} {' '.join(node.name for node in nodes)}"))


def play(seed: int) -> Iterator[Violation]:
    """Run a seed, and yield the promises that it breaks."""

    async def story() -> None:
        async with cluster(0, store=None, hosts=[__name__]) as c:
            try:
                await BareLan(c).run()
            finally:
                record.bare_lan_log += [(entry.now, str(entry)) for entry in c.sim.log]

    histories.update({key: CounterHistory() for key in KEYS})
    try:
        run(story, seed, keeps_log=True)
    except Exception as error:
        yield Violation(f"story:bare-lan:{type(error).__name__}", error)
    for key, history in histories.items():
        for overlap in history.overlaps:
            yield Violation("two-activations:bare-lan", f"counter {key} {overlap}")
        for before, count in pairwise(history.saved):
            if count <= before:
                yield Violation("checkpoint-lost:bare-lan", f"counter {key} has saved {count} after {before}")

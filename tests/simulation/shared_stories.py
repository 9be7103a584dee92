"""A lock, a limiter and a topic on real simulated nodes, while these are killed, paused, parted and replaced."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections import Counter

from ringcast import CallError, LockLost, Node
from ringcast.runtime.simulation import Simulation

NAMES = ("a", "b", "c")
LIMIT, PERIOD = 4, 1.0


class Workload:
    """Each node's work, and the checks of its results."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.inside: set[str] = set()
        self.frozen: set[str] = set()
        """The nodes that have been paused during their block."""
        self.is_holding_on = False
        """Whether blocks last until the current fault is over."""
        self.fence = 0
        self.entries: list[float] = []
        self.progress: Counter[tuple[str, str]] = Counter()
        self.tasks: dict[str, list[asyncio.Future[None]]] = {}

    async def start(self, name: str) -> None:
        await self.sim.start(name, hosts=[], bootstrap="join" if self.sim.nodes else "auto")
        jobs = self._lock, self._limit, self._publish, self._read
        self.tasks[name] = [asyncio.ensure_future(self.sim.ask(name, job)) for job in jobs]

    def check(self) -> None:
        for task in itertools.chain(*self.tasks.values()):
            assert not task.done(), task.result()

    def forget(self, name: str) -> None:
        """Stop checking the jobs of a node that is about to end."""
        self.check()
        for task in self.tasks.pop(name):
            task.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def _lock(self, node: Node) -> None:
        name, rng = self.sim.name_of(node.id), self.sim.rng
        while True:
            with contextlib.suppress(LockLost, TimeoutError):
                async with node.lock("x", timeout=rng.choice([None, None, 0.2])) as fence:
                    running = {one.id for one in self.sim.nodes.values()}
                    assert not (self.inside & running) - self.frozen, "blocks overlap"
                    assert fence > self.fence, "a lower fence after a higher"
                    self.fence = fence
                    self.inside.add(node.id)
                    self.frozen.discard(node.id)
                    self.progress[name, "lock"] += 1
                    try:
                        await asyncio.sleep(rng.uniform(0, 0.5))
                        while self.is_holding_on:  # noqa: ASYNC110
                            await asyncio.sleep(0.25)
                    finally:
                        self.inside.discard(node.id)

    async def _limit(self, node: Node) -> None:
        while True:
            async with node.limiter("x", LIMIT, PERIOD):
                assert len(self.entries) < LIMIT or self.sim.now - self.entries[-LIMIT] >= PERIOD, "over the limit"
                self.entries.append(self.sim.now)
                self.progress[self.sim.name_of(node.id), "limiter"] += 1

    async def _publish(self, node: Node) -> None:
        name, number = self.sim.name_of(node.id), 0
        while name in self.tasks:
            with contextlib.suppress(CallError):
                await node.topic("x").publish((name, node.id, number))
                number += 1
            await asyncio.sleep(0.3)

    async def _read(self, node: Node) -> None:
        following, skipped = dict[str, int](), 0
        async with node.topic("x").subscribe() as inbox:
            async for name, publisher, number in inbox:
                gap = number - following.get(publisher, number)
                assert gap >= 0, "a message came twice, or out of order"
                following[publisher], skipped = number + 1, skipped + gap
                assert skipped <= inbox.missed, "a missed message was not counted"
                self.progress[self.sim.name_of(node.id), name] += 1


async def shared(sim: Simulation) -> None:
    work, rng = Workload(sim), sim.rng

    def has_recovered() -> bool:
        work.check()
        return len(work.progress) == len(NAMES) * (len(NAMES) + 2) and all(map(sim.watches_all, NAMES))

    async def recovery() -> None:
        await sim.until(lambda: not sim.serves(), 90, "one cluster")
        work.progress.clear()
        await sim.until(has_recovered, 15, "every node locks, enters and hears all publishers")

    for name in NAMES:
        await work.start(name)
    await recovery()
    for _ in range(3):
        name, other = rng.sample(NAMES, 2)
        fault = rng.choice(["kill", "power_off", "stop", "pause", "partition", "partition", "cut", "reset"])
        work.is_holding_on = rng.random() < 0.6
        if fault in ("kill", "power_off", "stop"):
            work.forget(name)
        if fault == "stop":
            await sim.stop(name)
        elif fault == "partition":
            sim.partition([name], [other])
        elif fault in ("cut", "reset"):
            getattr(sim, fault)(name, other)
        else:
            work.frozen.add(sim.node(name).id)
            getattr(sim, fault)(name)
        await asyncio.sleep(rng.uniform(0, 1 if fault in ("kill", "stop", "reset") else 10))
        work.is_holding_on = False
        sim.heal()
        if fault == "pause":
            sim.resume(name)
        elif name not in sim.nodes:
            await work.start(name)
        await recovery()
    for name in NAMES:
        work.forget(name)

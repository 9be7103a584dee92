"""Generated stories in which actors, pools, tasks and jobs with mixed needs compete, while machines fail and return.

The promise: no device ever has more holders than fit, nothing runs without its device, no actor waits while there is
room for it, and all tasks and jobs end once the actors have gone. That includes those that fail on one machine, whose
retries wait for the others.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from random import Random
from typing import Any

from ringcast import Actor, CallError, Node, NodeConfig, job, props
from ringcast.testing import Cluster, cluster, run

from . import model
from .model import DeviceModel, Need

MACHINES: list[dict[str, int]] = [{}, {}, {"gpu:0": 24, "gpu:1": 8}, {"gpu:0": 12}, {"gpu:GPU-a": 6, "gpu:GPU-b": 6}]
NEEDS = [Need(), Need(3), Need(6), Need(10), Need(20), Need(None, 2), Need(4, 2)]
FAULTS = ["kill", "power_off", "leave", "partition", "pause", "block"]

models: list[DeviceModel] = []
"""The last one is that of the running story."""


def fail_on_broken_device() -> None:
    if os.environ["RINGCAST_DEVICE"] == "GPU-b":
        raise MemoryError


def fit(need: Need, seconds: float) -> None:
    fail_on_broken_device()
    models[-1].work("a task", need, seconds)


@job(name="devices.whole", placement=Need().placement)
def whole(seconds: float) -> None:
    models[-1].work("a whole job", Need(), seconds)


@job(name="devices.part", placement=Need(5).placement, concurrency=None, tries=3)
def part(seconds: float) -> None:
    fail_on_broken_device()
    models[-1].work("a small job", Need(5), seconds)


class Holder(Actor, name="devices.Holder", rebalance=True):
    def __init__(self, who: str, size: int | None, number: int) -> None:
        self._who = who
        self._need = Need(size, number)

    async def on_start(self) -> None:
        self._use = models[-1].begin_use(self._who, self.context.device, self._need)

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.2)  # It still uses its device meanwhile, also after a fence.
        self._use.end()


class Story:
    """One seed."""

    def __init__(self, c: Cluster, seed: int, seconds: float) -> None:
        self._c = c
        self._seed = seed
        self._end = c.now + seconds
        self._model = DeviceModel(c, {node.name: sizes for node, sizes in zip(c.nodes, MACHINES, strict=True)})
        self._waiting: dict[str, Need] = {}
        """The single actors that should run if there is room."""
        self._refs: list[Any] = []
        models.append(self._model)

    async def play(self) -> list[str]:
        """Return the broken promises."""
        c = self._c
        work = asyncio.create_task(c.node(0).run(self._submit_work))
        await asyncio.gather(c.node(0).run(self._change_actors), self._inject_faults())
        await c.settled()
        await asyncio.sleep(30)
        self._check_waiting_actors()

        for ref in self._refs:
            await c.node(0).stop(ref)
        await asyncio.wait([work], timeout=400)
        if work.done():
            work.result()
        else:
            work.cancel()
            self._model.faults.append("tasks or jobs still wait, although all actors have gone")
        self._model.faults += [f"{use.who} still runs" for use in self._model.actors()]
        return self._model.faults

    def _random(self, purpose: object) -> Random:
        return Random(f"{self._seed} {purpose}")

    def _check_waiting_actors(self) -> None:
        running = [use.who for use in self._model.actors()]
        for who, need in self._waiting.items():
            has_room = any(self._model.has_room(node, need) for node in self._c.running)
            if running.count(who) > 1 or (who not in running and has_room):
                self._model.faults.append(f"{who} with {need} runs {running.count(who)} times")

    async def _submit_work(self, node: Node) -> None:
        async def call(number: int) -> None:
            rng = self._random(number)
            kind = rng.choice([whole, part]) if number % 2 else rng.choice(NEEDS)
            while self._c.now < self._end:
                seconds = rng.choice([0.01, 1, 3, 8])
                # Only a job is refused while no member has its device. Actors may hold all but the broken one.
                with contextlib.suppress(CallError, MemoryError):
                    if isinstance(kind, Need):
                        await node.tasks(on=kind.placement, retries=8, retry_on=MemoryError).submit(fit, kind, seconds)
                    else:
                        await (await node.enqueue(kind, seconds)).result()
                await asyncio.sleep(rng.choice([0.01, 0.01, 5]))

        await asyncio.gather(*map(call, range(6)))

    async def _change_actors(self, node: Node) -> None:
        rng = self._random("actors")
        names: dict[Any, str] = {}
        while self._c.now < self._end:
            if len(self._refs) >= 3:
                ref = self._refs.pop(rng.randrange(3))
                self._waiting.pop(names[ref], None)
                await node.stop(ref)
            need = rng.choice(NEEDS)
            who = f"actor {len(names)}"
            described = props(Holder, who, *need)
            options: Any = rng.choice([None, None, {"per_node": 2}, {"size": 3}])
            if options is None:
                self._refs.append(await node.spawn(described, who, on=need.placement))
                self._waiting[who] = need
            else:
                self._refs.append(await node.pool(described, name=who, on=need.placement, **options))
            names[self._refs[-1]] = who
            await asyncio.sleep(rng.uniform(1, 12))

    async def _inject_faults(self) -> None:
        c = self._c
        rng = self._random("faults")
        while c.now < self._end:
            await asyncio.sleep(rng.uniform(3, 15))
            number = rng.choice([1, 2, 2, 3, 4])
            fault = rng.choice(FAULTS)
            if fault == "block":
                await c.block(rng.randrange(len(MACHINES)), rng.choice([0.5, 2, 6]))
                continue
            if fault == "partition":
                await c.partition([number], set(range(len(MACHINES))) - {number})
            else:
                await getattr(c, fault)(number)
            await asyncio.sleep(rng.choice([1, 5, 15]))
            if fault == "partition":
                await c.heal()
            elif fault == "pause":
                await c.resume(number)
            else:
                await c.start(number, devices=MACHINES[number])
            await c.settled()


def play(seed: int, seconds: float = 60.0) -> tuple[list[str], int]:
    """Return the broken promises of one seed, and the number of its uses."""

    async def main() -> list[str]:
        async with cluster(0, hosts=[__name__], config=NodeConfig(pickle=True)) as c:
            for devices in MACHINES:
                await c.add(devices=devices)
            await c.settled()
            return await Story(c, seed, seconds).play()

    try:
        return run(main, seed, limit=2000, modules=[__name__, model.__name__]), len(models[-1].uses)
    finally:
        models.clear()

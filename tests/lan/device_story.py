"""The promises to actors that drive devices, through outages, power cuts and wrong clocks.

* A start gets the last checkpoint that has returned, or a later one, if a member has a copy. After a split under
  ``"continue"``, the later write wins. With a majority, no number is given out twice.
* With a majority and a data_dir, a machine that reboots without its link forms no second cluster.
* Each timer of a surviving activation fires.
* Two activations of an actor never overlap on one node.
* A pool with ``per_node`` has its actors on every machine.

Machines that start alone with an old disk are in `lone_story`.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import random
from collections import Counter
from typing import Any

from ringcast import Backoff, CallError, Labels, NodeConfig, OneForOne, RoundRobin, props
from ringcast.testing import Cluster, ClusterNode, cluster, run

from . import devices
from .devices import Device, DeviceModel, PoolWorker

ROOT = OneForOne(max_restarts=1000, backoff=Backoff(limit=1))
CONFIG = NodeConfig(ask_timeout=5, task_slots=0, profile="lan", root=ROOT)

RETURN_WITHIN = 6.0
"""Seconds after there is one cluster again in which all must be back, apart from the time that `on_stop` takes."""


def check_devices(seed: int) -> Counter[str]:
    """Play one seed, and return how often each event happened. Raise `AssertionError` if a promise is broken."""
    return run(lambda: _play(random.Random(f"devices {seed}")), seed)


async def _play(rng: random.Random) -> Counter[str]:
    mode, data_dir = rng.choice(["majority", "continue"]), rng.choice(["/data", "/data", None])
    async with cluster(0, split_brain=mode, data_dir=data_dir, hosts=[devices], config=CONFIG) as c:
        for number in range(rng.choice([2, 2, 3] if mode == "continue" else [3, 3, 3, 4])):
            await c.add(labels={"bench": str(number)})
        await c.settled()
        DeviceModel.current = model = DeviceModel(c, continues=mode == "continue", stop_seconds=rng.choice([0, 2]))
        story = DeviceStory(c, rng, model, remembers_cluster=data_dir is not None and mode == "majority")
        try:
            await story.play()
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), f"{mode}, {len(c)} machines", *story.events])) from error
        for node in c.nodes:
            await c.kill(node)  # quicker than leaving
    return model.counts


class DeviceStory:
    """One seed's episodes."""

    def __init__(self, c: Cluster, rng: random.Random, model: DeviceModel, *, remembers_cluster: bool) -> None:
        self.events: list[str] = []
        self._c = c
        self._rng = rng
        self._model = model
        self._remembers_cluster = remembers_cluster
        self._spawned: dict[str, Labels | None] = {"roaming": None, "quiet": None}
        self._spawned |= {f"pinned {number}": Labels(bench=str(number)) for number in range(len(c))}

    async def play(self) -> None:
        c, rng = self._c, self._rng
        await self._run_program()
        episodes = [self._outage, self._split, self._lose_power, self._lose_power, self._sleep, self._restart_in_turn]
        episodes += [self._blackout, self._reboot_without_link]
        for _ in range(rng.choice([1, 2])):
            if rng.random() < 0.6:
                node, seconds = rng.choice(c.nodes), rng.choice([-1500, -20, 20, 1500])
                self._note("wrong clock", (node, seconds))
                await c.step_date(seconds, node)
            await self._save_quiet(rng.choice(c.nodes))
            await asyncio.sleep(rng.uniform(1, 2))
            await rng.choice(episodes)()
            self._note("heal")
            await c.heal()
            await c.settled(60)
            await asyncio.sleep(RETURN_WITHIN + 2 * self._model.stop_seconds)
            self._model.healed([*self._spawned, "quiet keyed"])
            assert not self._model.problems, "; ".join(self._model.problems)
            await self._check_pool()

    def _note(self, event: str, details: object = "") -> None:
        self._model.counts[event] += 1
        self.events.append(f"{self._c.now:7.1f} {event} {details}")

    async def _run_program(self) -> None:
        node = self._rng.choice(self._c.nodes)
        for name, on in self._spawned.items():
            await node.spawn(props(Device), name=name, on=on)
        await node.ref(Device, "quiet keyed").keep()
        await self._pool_through(node)

    async def _pool_through(self, node: ClusterNode) -> Any:
        return await node.pool(props(PoolWorker), per_node=2, name="workers", route=RoundRobin())

    async def _check_pool(self) -> None:
        pool = await self._pool_through(self._rng.choice(self._c.nodes))
        workers = {await pool.where() for _ in range(2 * len(self._c) + 1)}
        spread = Counter(node for node, _ in workers)
        assert spread == {node.id: 2 for node in self._c.nodes}, f"the pool is spread as {spread}"

    async def _save_quiet(self, node: ClusterNode) -> None:
        if node.has_lease:
            with contextlib.suppress(CallError):
                await (await node.spawn(props(Device), name="quiet")).save()
                await node.ref(Device, "quiet keyed").save()

    # ---- episodes --------------------------------------------------------------------------------

    async def _outage(self) -> None:
        self._note("outage")
        await self._c.partition(*([node] for node in self._c.nodes))
        await asyncio.sleep(self._rng.uniform(2, 11))

    async def _split(self) -> None:
        alone, *others = self._rng.sample(self._c.nodes, len(self._c))
        self._note("split", alone)
        await self._c.partition([alone], others)
        await asyncio.sleep(12)
        for _ in range(self._rng.randint(0, 3)):
            await self._save_quiet(self._rng.choice(self._c.nodes))
            await asyncio.sleep(0.5)

    async def _sleep(self) -> None:
        node, other = self._rng.sample(self._c.nodes, 2)
        self._note("sleep", node)
        await self._c.suspend(node)
        await asyncio.sleep(12)
        await self._save_quiet(other)
        await self._c.resume(node)
        await asyncio.sleep(1)

    async def _lose_power(self) -> None:
        node, other = self._rng.sample(self._c.nodes, 2)
        self._note("power off", node)
        await self._cut_power_in_a_write([node])
        await asyncio.sleep(12)
        await self._save_quiet(other)
        await self._c.start(node)

    async def _blackout(self) -> None:
        self._note("blackout")
        await self._cut_power_in_a_write(self._rng.sample(self._c.nodes, len(self._c)))
        await asyncio.gather(*map(self._c.start, self._c.nodes))
        await self._c.settled(60)
        await self._run_program()

    async def _reboot_without_link(self) -> None:
        """A former member must wait for its cluster. Without a data_dir it would form one, as in `lone_story`."""
        c = self._c
        node, *others = self._rng.sample(c.nodes, len(c))
        self._note("reboot", node)
        await c.leave(node)
        if self._remembers_cluster:
            await c.partition([node], others)
        booting = asyncio.ensure_future(c.start(node))
        if self._remembers_cluster:
            await asyncio.sleep(self._rng.uniform(3, 12))
            assert not booting.done(), f"{node.name} has formed a second cluster"
            await c.heal()
        await booting

    async def _restart_in_turn(self) -> None:
        """Replace every process, as a deployment does. The model keeps its copies, since each node hands them over."""
        self._note("deployment")
        for node in self._c.nodes:
            await self._c.leave(node)
            await self._c.start(node)

    async def _cut_power_in_a_write(self, nodes: list[ClusterNode]) -> None:
        """Switch machines off while the first has an entry that no other has, or is syncing a file."""
        c, first = self._c, nodes[0]
        disk = c.sim.machine(first.name).disk
        syncs_before_cut = disk.syncs + self._rng.randrange(6)

        def fail_at_the_cut() -> None:
            if disk.syncs > syncs_before_cut:
                disk.crash()
                raise OSError(errno.EIO, "the power is off")

        if self._rng.random() < 0.5:
            disk.on_sync = fail_at_the_cut
            await c.until(lambda: disk.syncs > syncs_before_cut, 10, "a write")
        else:
            await c.partition([first], [node for node in c.nodes if node is not first])
            saving = asyncio.create_task(self._save_quiet(first))
            await asyncio.sleep(self._rng.uniform(0.01, 1))
            saving.cancel()
        for node in nodes:
            await c.power_off(node)
        disk.on_sync = lambda: None
        await c.heal()

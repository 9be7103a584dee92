"""The promise about a machine that starts alone with an old disk, and meets the others within ten minutes.

* If they have been running for longer, it overwrites no value that it never saw, and a counter does not fall back.
* Its other writes stay. If it has been running for longer itself, they all stay, because they are the latest.
* The log names each actor whose value was discarded, and no other.

A seed draws the machines, who starts first, a late link, a wrong clock, reboots, and what each side saves or deletes.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from typing import Any

from ringcast import NodeConfig, props
from ringcast.testing import Cluster, ClusterNode, cluster, run

from . import settings
from .settings import Setting, Stopwatch

CONFIG = NodeConfig(task_slots=0, profile="lan")
KEYS = range(8)


def check_lone_start(seed: int) -> Counter[str]:
    """Play one seed, and return how often each event happened. Raise `AssertionError` if the promise is broken."""
    return run(lambda: _play(random.Random(f"lone start {seed}")), seed)


async def _play(rng: random.Random) -> Counter[str]:
    mode = rng.choice(["majority", "continue"])
    data_dir = rng.choice(["/data", "/data", "/data", None])
    machines = rng.choice([2, 2, 3])
    # With expect=1, a machine starts alone although its data_dir remembers the others.
    options: dict[str, Any] = {"split_brain": mode, "data_dir": data_dir, "expect": 1}
    async with cluster(machines, store=None, hosts=[settings], config=CONFIG, **options) as c:
        story = LoneStory(c, rng)
        try:
            await story.play()
        except AssertionError as error:
            raise AssertionError(f"{error}\n{mode}, {machines} machines, {data_dir}: {story.events}") from error
        for node in c.nodes:
            await c.kill(node)  # quicker than leaving
    return Counter(story.events)


class LoneStory:
    """One seed's machines, and a model of what each side has saved since they parted. None stands for no value."""

    def __init__(self, c: Cluster, rng: random.Random) -> None:
        self.events: list[str] = []
        self._c = c
        self._rng = rng
        self._lone, *self._others = rng.sample(c.nodes, len(c))
        self._values = itertools.count(1)
        self._common: dict[int, int | None] = {}
        self._saved_alone: dict[int, int | None] = {}
        self._saved_by_others: dict[int, int | None] = {}

    async def play(self) -> None:
        await self._save(self._lone, self._common)
        if self._rng.random() < 0.25:
            await self._start_first()
            winners = self._saved_by_others | self._saved_alone
        else:
            await self._return_to_running_cluster()
            winners = self._saved_alone | self._saved_by_others

        expected = dict.fromkeys(KEYS) | self._common | winners
        await self._check_values(self._others[0], expected)
        self._check_log()
        await self._check_disk(expected)

    async def _save(self, node: ClusterNode, model: dict[int, int | None]) -> None:
        for key in self._rng.sample(KEYS, 3):
            # One side may delete the even keys and the other the odd ones, so that two changes always conflict.
            may_delete = key in self._common and key % 2 == (node is self._lone)
            value = None if may_delete and self._rng.random() < 0.4 else next(self._values)
            await node.ref(Setting, key).save(value)
            model[key] = value

    # ---- episodes --------------------------------------------------------------------------------

    async def _start_first(self) -> None:
        c = self._c
        self.events.append("starts first")
        await c.leave(self._lone)
        for node in self._others:
            for _ in range(2):
                await self._save(node, self._saved_by_others)
                for key in KEYS:
                    await node.stop(node.ref(Setting, key))  # more activations must not make a value rank higher
            await c.leave(node)
        await c.step_date(3 * 86_400)
        await c.start(self._lone)
        await self._save(self._lone, self._saved_alone)
        for node in self._others:
            await c.start(node)
        await c.settled(60)
        await asyncio.sleep(3)

    async def _return_to_running_cluster(self) -> None:
        c = self._c
        other = self._others[0]
        await other.spawn(props(Stopwatch), name="watch")
        if self._rng.random() < 0.5:
            self.events.append("was the last to stop")  # so it resumes its cluster of one, to which the others yield
            for node in [*self._others, self._lone]:
                await c.leave(node)
            for node in self._others:
                await c.start(node)
        else:
            await c.leave(self._lone)
        watch = await other.spawn(props(Stopwatch), name="watch")
        await self._save(other, self._saved_by_others)
        count = await watch.advance(1000)

        if self._rng.random() < 0.75:
            await self._run_without_link()
        else:
            self.events.append("prompt link")
            await self._boot()
        await c.settled(90)
        await asyncio.sleep(6)
        count_now = await watch.advance(1)
        assert count_now > count, f"the counter has fallen from {count} to {count_now}"

    async def _run_without_link(self) -> None:
        c = self._c
        rng = self._rng
        unix_time = await self._others[0].ref(Setting, 0).unix_time()
        clock, error = rng.choice([("right", 0), ("fast", 1500), ("slow", -7200), ("1970", 60 - unix_time)])
        self.events += ["late link", f"{clock} clock"]
        await c.partition([self._lone], self._others)
        await c.step_date(error, self._lone)
        await self._boot()
        for node, model in rng.sample([(self._lone, self._saved_alone), (self._others[0], self._saved_by_others)], 2):
            await self._save(node, model)
            await asyncio.sleep(rng.uniform(0, 3))

        reboot = rng.choice([None, None, "reboots alone", "reboots with its link"])
        if reboot is not None:
            self.events.append(reboot)
            await rng.choice([c.power_off, c.leave])(self._lone)
        if reboot == "reboots alone":
            await self._boot()
            await self._save(self._lone, self._saved_alone)
        await c.heal()
        await c.step_date(-error, self._lone)
        if reboot == "reboots with its link":
            await self._boot()

    async def _boot(self) -> None:
        await self._c.start(self._lone)
        await self._lone.spawn(props(Stopwatch), name="watch")

    # ---- checks ----------------------------------------------------------------------------------

    async def _check_values(self, node: ClusterNode, expected: dict[int, int | None]) -> None:
        found = {key: await node.ref(Setting, key).value() for key in KEYS}
        assert found == expected, f"wrong values on {node.name}: {found}, and not {expected}"

    def _check_log(self) -> None:
        logged = {entry.values["actor"] for entry in self._c.sim.log if "is discarded" in entry.event}
        named = {key for key in KEYS if f"lan.Setting[{key}]" in logged}
        conflicts = self._saved_alone.keys() & self._saved_by_others.keys()
        self.events += ["conflict"] * len(conflicts)
        assert named == conflicts, f"the log names {named}, and not {conflicts}"

    async def _check_disk(self, expected: dict[int, int | None]) -> None:
        for node in [*self._others, self._lone]:
            await self._c.leave(node)
        await self._c.start(self._lone)
        await self._check_values(self._lone, expected)

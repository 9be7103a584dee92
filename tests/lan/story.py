"""The promise: once the network is whole, all that a living process has started runs once, unless it was stopped.

A seed draws two to four machines, the setting of ``split_brain``, and a few episodes: a pulled cable, new addresses, a
late switch, a machine that loses power or sleeps. Programs start and stop actors before and during each episode, on
every side that serves. After each, the actors that tick are compared with `Model`.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from typing import Any

from ringcast import CallError, ChildSpec, Labels, NodeConfig, props
from ringcast.testing import Cluster, ClusterNode, cluster, run

from . import actors
from .actors import Sampler, Ticking, Tree, witness
from .addresses import give_new_address
from .model import POOL_SIZE, ROOTS, Model, Wanted

OPTIONS: dict[str, Any] = {"hosts": [actors], "config": NodeConfig(ask_timeout=5, task_slots=0, profile="lan")}

RETURN_WITHIN = 5.0
"""Seconds after there is one cluster again in which all must be back."""

BETWEEN_CALLS = 1.2
"""Seconds between two calls. The simulated clocks differ by up to a second, and order what two sides have done."""


def check(seed: int) -> Counter[str]:
    """Play one seed, and return how often each event happened. Raise `AssertionError` if the promise is broken."""
    return run(lambda: _play(random.Random(seed)), seed)


async def _play(rng: random.Random) -> Counter[str]:
    mode = rng.choice(["majority", "continue"])
    async with cluster(0, split_brain=mode, **OPTIONS) as c:
        c.sim.machine("router")  # takes 127.0.0.1, an address that no machine can lose
        for number in range(rng.choice([2, 2, 2, 3, 3, 4])):
            await c.add(labels={"bench": str(number)})
        await c.settled()
        story = Story(c, rng, continues=mode == "continue")
        try:
            await story.play()
        except AssertionError as error:
            raise AssertionError("\n".join([str(error), f"{mode}, {len(c)} machines", *story.events])) from error
        finally:
            witness.on_start = lambda name: None
            witness.on_tick = lambda name, activation: None
        for node in c.nodes:
            await c.kill(node)  # quicker than leaving
    return story.counts


class Story:
    """One seed's cluster, model and history."""

    def __init__(self, c: Cluster, rng: random.Random, *, continues: bool) -> None:
        self.events: list[str] = []
        self.counts: Counter[str] = Counter()
        self._c = c
        self._rng = rng
        self._continues = continues
        self._model = Model()
        self._refs: dict[str, Any] = {}
        self._ticking: set[tuple[str, int]] = set()
        self._newest: dict[str, int] = {}
        self._may_run_twice = continues
        self._problems: list[str] = []
        witness.numbers = itertools.count()
        witness.on_start = self._on_start
        witness.on_tick = self._on_tick

    def _on_start(self, name: str) -> None:
        if name.partition("/")[0] in self._model.forbidden:
            self._problems.append(f"{name} was stopped, and has started at {self._c.now:.1f}")

    def _on_tick(self, name: str, activation: int) -> None:
        self._ticking.add((name, activation))
        newest = self._newest[name] = max(self._newest.get(name, 0), activation)
        if activation < newest and name != "pool" and not self._may_run_twice:
            self._problems.append(f"{name} runs twice at {self._c.now:.1f}")

    def _note(self, event: str, details: object = "") -> None:
        self.counts[event] += 1
        self.events.append(f"{self._c.now:7.1f} {event} {details}")

    async def play(self) -> None:
        for root in self._rng.sample(ROOTS, 4):
            await self._call(self._rng.choice(self._c.nodes), 0, "start", root, pause=0.0)
        episodes = [self._pull_cable, self._pull_cable, self._change_addresses, self._start_before_switch, self._sleep]
        if self._continues or len(self._c) > 2:
            episodes.append(self._lose_power)
        for _ in range(self._rng.choice([1, 1, 2])):
            await self._make_calls([self._c.nodes], self._rng.randint(0, 2))
            await self._compare(after=0.0)
            await self._rng.choice(episodes)()
            self._note("heal")
            await self._c.heal()
            await self._c.settled(60)
            await self._compare(after=RETURN_WITHIN)
            self._may_run_twice = self._continues

    async def _compare(self, *, after: float) -> None:
        await asyncio.sleep(after)
        self._ticking.clear()
        await asyncio.sleep(1.2)
        self._problems += self._model.healed(Counter(name for name, _ in self._ticking))
        assert not self._problems, "; ".join(self._problems)
        self._newest.clear()

    # ---- episodes --------------------------------------------------------------------------------

    def _draw_sides(self) -> list[list[ClusterNode]]:
        """Split the machines in two, or as a dead switch does."""
        nodes = self._rng.sample(self._c.nodes, len(self._c))
        if self._rng.random() < 0.25:
            return [[node] for node in nodes]
        cut = self._rng.randint(1, len(nodes) - 1)
        return [nodes[:cut], nodes[cut:]]

    async def _pull_cable(self) -> None:
        sides = self._draw_sides()
        self._note("cable", sides)
        await self._c.partition(*sides)
        if self._rng.random() < 0.2:  # it is back at any moment of the takeover
            await asyncio.sleep(self._rng.uniform(1, 11))
            return
        await asyncio.sleep(12)
        if self._continues:
            assert all(node.has_lease for node in self._c.nodes), "every side serves"
        await self._make_calls(sides, self._rng.randint(0, 4))
        if self._rng.random() < 0.3:  # a new router has taken the place of the dead one
            await self._c.heal()
            await self._change_addresses()

    async def _change_addresses(self) -> None:
        nodes = self._rng.sample(self._c.nodes, self._rng.choice([1, len(self._c) - 1, len(self._c)]))
        self._note("new addresses", nodes)
        for node in nodes:
            give_new_address(self._c, node)
            await asyncio.sleep(self._rng.choice([0, 0, 1.5]))
        await asyncio.sleep(10)

    async def _start_before_switch(self) -> None:
        sides = self._draw_sides()
        self._note("late switch", sides)
        for node in self._c.nodes:
            await self._c.power_off(node)
        self._model = Model(has_namesakes=not self._continues)
        self._refs.clear()
        self._may_run_twice = True  # clusters that have never met know nothing of each other
        await self._c.partition(*sides)
        for node in self._c.nodes:
            await self._c.start(node)
        await asyncio.sleep(3)
        for _ in range(4):
            number = self._rng.randrange(len(sides))
            await self._call(self._rng.choice(sides[number]), number, "start", self._rng.choice(ROOTS))
        await self._make_calls(sides, 2)

    async def _lose_power(self) -> None:
        node = self._rng.choice(self._c.nodes)
        self._note("power off", node)
        await self._c.power_off(node)
        await asyncio.sleep(12)
        await self._make_calls([self._c.running], self._rng.randint(0, 2))
        await self._c.start(node)

    async def _sleep(self) -> None:
        node = self._rng.choice(self._c.nodes)
        self._note("sleep", node)
        await self._c.suspend(node)
        await asyncio.sleep(12)
        await self._make_calls([self._c.running], self._rng.randint(0, 2))
        await self._c.resume(node)
        await asyncio.sleep(1)

    # ---- what the programs do --------------------------------------------------------------------

    async def _make_calls(self, sides: list[list[ClusterNode]], count: int) -> None:
        for _ in range(count):
            number = self._rng.randrange(len(sides))
            node, root = self._rng.choice(sides[number]), self._rng.choice((*ROOTS, "tree"))
            actions = ["start"] if root not in self._refs else ["start", "stop", "stop"]
            if root == "tree" and self._model.wanted[root] is Wanted.RUNNING:
                actions += ["add child", "add child", "remove added", "remove second"]
            if node.has_lease:
                await self._call(node, number, self._rng.choice(actions), root)

    async def _call(self, node: ClusterNode, side: int, action: str, root: str, pause: float = BETWEEN_CALLS) -> None:
        self._note(action, f"{root} through {node.name}")
        model = self._model
        try:
            if action == "start":
                model.forbidden.discard(root)
                self._refs[root] = await self._start(node, root)
                model.started(root, side)
            elif action == "stop":
                await node.stop(self._refs[root])
                model.stopped(root, side)
            else:
                await self._change_child(node, side, action)
        except CallError as error:
            self._note("failed", repr(error))
            model.doubt(root)
        await asyncio.sleep(pause)

    async def _start(self, node: ClusterNode, root: str) -> Any:
        if root == "tree":
            return await node.supervise(Tree)
        if root == "pool":
            return await node.pool(props(Ticking, root), size=POOL_SIZE, name=root)
        if root == "sampler":
            sampler = node.ref(Sampler, root)
            await sampler.start()
            return sampler
        return await node.spawn(props(Ticking, root), name=root, on=Labels(bench="0") if root == "pinned" else None)

    async def _change_child(self, node: ClusterNode, side: int, action: str) -> None:
        tree = await node.supervise(Tree)
        self._model.started("tree", side)
        if action == "add child":
            await tree.add_child(ChildSpec(props(Ticking, "tree/added"), name="added"))
            self._model.child_changed("tree/added", Wanted.RUNNING, side)
            return
        name = action.removeprefix("remove ")
        if await tree.remove_child(name):
            self._model.child_changed(f"tree/{name}", Wanted.STOPPED, side)

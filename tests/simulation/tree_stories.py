"""Stories of trees: spawned actors whose nodes are killed, cut off, joined by others, and leave."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast import ChildSpec, NodeConfig, RingcastError, props, tell, using
from ringcast.runtime.node.node import Node
from ringcast.runtime.simulation import ProcessGone, Simulation

from .forest import LEAF, Forest, Leaf, Tree, ids_of_tree
from .harness import LIMIT, Harness
from .ledger import Counter

BACK = 20.0
"""Seconds after recovery within which all spawned actors must run again."""


class TreeWorkload:
    """Operations on supervision trees, from random nodes.

    Attributes:
        sim: The simulation.
        harness: The nodes and their clients.
        forest: The checker.
        history: A readable log of the operations.
    """

    def __init__(self, sim: Simulation, harness: Harness) -> None:
        """Begin without a tree."""
        self.sim = sim
        self.harness = harness
        self.forest = Forest(sim)
        self.history: list[str] = []
        self._number = 0
        self._besides: list[asyncio.Task[None]] = []
        self._generation = ""
        sim.observers.append(self.forest)

    def in_background(self, work: Any) -> None:
        """Run a coroutine in the background."""
        self._besides.append(asyncio.create_task(work))

    async def _do(self, work: Callable[[Node], Awaitable[Any]]) -> bool:
        """Run an operation on some node, and return whether it succeeded."""
        names = self.harness.staying
        if not names:
            return False
        with contextlib.suppress(RingcastError, ProcessGone):
            async with asyncio.timeout(60):
                await self.sim.ask(self.sim.rng.choice(names), work)  # type: ignore[arg-type]
            return True
        return False

    async def plant(self) -> None:
        """Start a tree or a single actor, which must survive once the call has returned."""
        self._number += 1
        name = f"t{self._number}"
        if self.sim.rng.random() < 0.6:
            if await self._do(lambda node: node.supervise(Tree, name=name)):
                self.forest.promised |= ids_of_tree(name)
        elif await self._do(lambda node: node.spawn(props(Leaf), name=name)):
            self.forest.promised[LEAF, f"/{name}"] = None

    async def add_child(self) -> None:
        """Add a child to a tree at run time."""
        trees = [row_id for row_id in self.forest.promised if row_id[0].endswith(":Tree")]
        if not trees:
            return
        path = self.sim.rng.choice(trees)[1]
        self._number += 1
        name = f"x{self._number}"

        async def add(node: Node) -> None:
            tree = await node.supervise(Tree, name=path[1:])
            await using(tree, timeout=LIMIT).add_child(ChildSpec(props(Leaf), name=name))

        if await self._do(add):
            self.forest.promised[LEAF, f"{path}/{name}"] = None

    async def cut(self) -> None:
        """Remove a declared or added child. Until the call returns, the child may or may not exist."""
        leaves = [row_id for row_id in self.forest.promised if row_id[0] == LEAF and row_id[1].count("/") == 2]
        if not leaves:
            return
        row_id = self.sim.rng.choice(leaves)
        _, path, name = row_id[1].split("/")
        del self.forest.promised[row_id]

        async def remove(node: Node) -> None:
            tree = await node.supervise(Tree, name=path)
            if await using(tree, timeout=LIMIT).remove_child(name):
                self.forest.removed[row_id] = None

        await self._do(remove)

    async def fail(self) -> None:
        """Have a leaf fail, in a tree or without one: its supervisor starts it again."""
        leaves = [row_id for row_id in self.forest.promised if row_id[0] == LEAF and row_id[1].count("/") < 3]
        if not leaves:
            return
        _, name, *below = self.sim.rng.choice(leaves)[1].split("/")

        async def fail(node: Node) -> None:
            if not below:
                await tell((await node.spawn(props(Leaf), name=name)).fail)
                return
            tree = await node.supervise(Tree, name=name)
            with contextlib.suppress(LookupError):  # it was removed meanwhile
                await tell((await tree.child(below[0])).fail)

        await self._do(fail)

    async def settled(self) -> None:
        """Wait until the nodes serve, and everything promised runs once, with all copies of its row."""
        await asyncio.gather(*self._besides, *self.harness.going)
        self._besides.clear()
        await self.harness.settled()
        generation = next(iter(self.sim.nodes.values())).view.lineage
        if generation != self._generation:
            self._generation = generation
            self.forest.forget()
        begun = self.sim.now
        while trouble := self.forest.missing() or self.forest.look_at_rows():
            assert self.sim.now - begun < BACK, f"not within {BACK} s: {trouble}"
            await asyncio.sleep(0.1)
        await asyncio.sleep(2.0)
        assert not self.forest.missing(), f"the recovery did not last: {self.forest.missing()}"


async def trees(sim: Simulation) -> None:
    """Any two of four to six nodes are lost at a time, some are cut off, join or leave: no permanent actor is lost."""
    rng = sim.rng
    hosts = [Counter.__module__, Leaf.__module__]
    with Harness(sim, hosts=hosts, config=NodeConfig(drain_timeout=5.0)) as harness:
        workload = TreeWorkload(sim, harness)
        names = [f"n{number}" for number in range(rng.randint(4, 6))]
        for name in names:
            harness.start_soon(name)
        await asyncio.gather(*harness.coming)
        await workload.settled()
        try:
            for _ in range(rng.randint(2, 3)):
                for _ in range(rng.randint(2, 5)):
                    await rng.choice(
                        (workload.plant, workload.plant, workload.add_child, workload.cut, workload.fail)
                    )()
                for _ in range(rng.randint(0, 3)):  # concurrent with the fault
                    workload.in_background(
                        rng.choice((workload.plant, workload.add_child, workload.cut, workload.fail, workload.fail))()
                    )
                    await asyncio.sleep(rng.choice((0.0, rng.uniform(0, 0.01))))
                await _inject_fault(workload, names)
                await workload.settled()
        except AssertionError as error:
            error.add_note("; ".join(workload.history))
            raise
        await harness.finish()


async def _inject_fault(workload: TreeWorkload, names: list[str]) -> None:
    """Inject a fault into some nodes, then restore at least four nodes."""
    sim, harness, rng = workload.sim, workload.harness, workload.sim.rng
    staying = harness.staying
    what = rng.choice(("kill", "kill two", "kill two", "partition", "leave", "join"))
    chosen = rng.sample(staying, 2 if what == "kill two" else 1)
    workload.history.append(f"{sim.now:.3f} {what} {chosen}")
    if what.startswith("kill"):
        for name in chosen:
            sim.kill(name)
    elif what == "partition":
        sim.partition(chosen, [name for name in staying if name not in chosen])
        await asyncio.sleep(rng.uniform(1, 15))
        sim.heal()
    elif what == "leave":
        harness.leave_soon(chosen[0])
    else:
        names.append(f"n{len(names)}")
        harness.start_soon(names[-1])
    await asyncio.sleep(rng.choice((0.0, rng.uniform(0, 3))))
    await workload.settled()
    for name in names:
        if name not in sim.nodes and len(sim.nodes) < 4:
            harness.start_soon(name)
            await asyncio.gather(*harness.coming)

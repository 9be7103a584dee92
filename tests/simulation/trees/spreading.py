"""The story of a tree whose leaves may have ``rebalance=True`` and ``max_active``.

The promise: a move restarts only what a lost node would, whether or not the leaf can start on its new node. Afterwards
each class is spread evenly, and stays where it is. A limit ends no spawned actor, and a durable one loses nothing.

The plain story is also played on earlier releases, so only this module may use the keywords.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any
from unittest import mock

from ringcast import TEMPORARY, DurableActor
from ringcast.testing import Cluster, ClusterNode, cluster, run

from .actors import CLASSES, STAGES, Part
from .model import Kid, Tree
from .story import CALM, CONFIG, QUIET, Story

SETTLED = 65.0
"""Seconds without a move after which none is due."""

moved: set[str] = set()
"""The paths of the leaves that were rebalanced since the last check."""

broken_nodes: set[str] = set()
"""The nodes on which no rebalanced leaf can start."""


class Leaf(Part, name="tests.trees.spreading:Leaf", rebalance=True):
    async def on_start(self) -> None:
        if self._life.node in broken_nodes:
            raise OSError("no such device")
        await super().on_start()

    async def on_stop(self, reason: str) -> None:
        if reason == "moved":
            moved.add(self._life.path)
        await super().on_stop(reason)


class OtherLeaf(Leaf, name="tests.trees.spreading:OtherLeaf", max_active=1):
    pass


class Journal(DurableActor[int], name="tests.trees.spreading:Journal", max_active=2):
    """Counts the checks that have seen the actor whose path is its key."""

    async def count(self) -> int:
        self.state += 1
        return self.state


class SpreadingStory(Story):
    """Adds nodes, and waits for the leaves to spread, between the steps of the plain story."""

    def __init__(self, c: Cluster, rng: Random, history: list[str]) -> None:
        super().__init__(c, rng, history)
        self._checks: Counter[str] = Counter()
        self._were_broken: set[str] = set()

    async def tell(self) -> None:
        rng = self._rng
        await self._ref("top")
        await self._heal(Tree.begin)
        await self._add(self._tree.top, await self._ref("top"))
        for _ in range(2):
            await rng.choice((self._roll, self._replace, self._replace, self._storm))()
            await rng.choice((self._grow, self._grow_by_broken_node, self._interrupt_move))()
            await self._use(rng.randint(1, 3))

    async def _grow(self) -> None:
        self._history.append("a node joins")
        await self._start(self._release)
        await self._settle()

    async def _grow_by_broken_node(self) -> None:
        self._history.append("a node joins on which no leaf can start")
        node = await self._start(self._release)
        broken_nodes.add(node.name)
        self._were_broken.add(node.name)
        await self._settle()
        broken_nodes.clear()

    async def _interrupt_move(self) -> None:
        self._history.append("a node joins, and during the first move:")
        await self._start(self._release)
        with contextlib.suppress(TimeoutError):  # the leaves may be even already
            async with asyncio.timeout(SETTLED):
                while not moved:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
        await asyncio.sleep(self._rng.choice((0.0, 0.002, 0.01, 0.02)))
        await self._end(self._shuffled()[0])
        await self._cluster.settled()
        await self._heal_roughly()
        await self._settle()

    async def _settle(self) -> None:
        """Wait until nothing moves any more, and check the tree and how its leaves are spread."""
        c, stage = self._cluster, self._stage
        began = stage.changed_at = c.now
        while c.now < stage.changed_at + SETTLED:
            assert c.now < began + 4 * SETTLED, "the moves do not come to an end"
            await asyncio.sleep(5)
        await self._heal(lambda tree: None)

        takers: list[ClusterNode] = [node for node in c.running if node.name not in self._were_broken]
        for name, cls in CLASSES.items():
            if issubclass(cls, Leaf):
                leaves = [kid for kid in self._tree.top.walk() if kid.cls == name and kid.restart is not TEMPORARY]
                counts = Counter(stage.live[kid.path].node for kid in leaves)
                most = max(counts.values(), default=0)
                assert all(counts[node.name] >= most - 1 for node in takers), f"{name} is spread as {counts}"

    async def _heal(self, event: Callable[[Tree], None], quiet: float = QUIET, *, is_rough: bool = False) -> None:
        def with_moves(tree: Tree) -> None:
            event(tree)
            if moved:
                fixed = [
                    kid for kid in tree.top.walk() if kid.restart is TEMPORARY or not issubclass(CLASSES[kid.cls], Leaf)
                ]
                assert moved.isdisjoint(kid.path for kid in fixed), f"not all of {moved} may move"
                tree.lose(moved)

        await super()._heal(with_moves, quiet, is_rough=is_rough)
        moved.clear()
        for kid in self._tree.top.walk():
            self._checks[kid.path] += 1
            assert await self._cluster.ref(Journal, kid.path).count() == self._checks[kid.path]

    async def _check_below(self, parent: Kid, ref: Any, new: list[Any], *, is_rough: bool) -> None:
        # Leaves move one after another, in no particular order.
        await super()._check_below(parent, ref, new, is_rough=is_rough or bool(moved))


def check(seed: int) -> None:
    """Run one seed. Raise `AssertionError`, with the steps as notes, if a promise is broken."""
    rng = Random(f"spreading {seed}")
    history: list[str] = []
    leaves = rng.choice(([Leaf], [OtherLeaf], [Leaf, OtherLeaf], [Leaf, OtherLeaf]))

    async def main() -> None:
        async with cluster(2, config=CONFIG, hosts=[Part.__module__, __name__]) as c:
            await SpreadingStory(c, rng, history).tell()

    try:
        with mock.patch.dict(CLASSES, {cls.__name__: cls for cls in leaves}):
            run(main, seed, profile=CALM, limit=1200)
    except Exception as error:
        error.add_note("\n".join([*history, f"python -m tests.simulation.trees --first {seed} --count 1"]))
        raise
    finally:
        STAGES.clear()
        moved.clear()
        broken_nodes.clear()

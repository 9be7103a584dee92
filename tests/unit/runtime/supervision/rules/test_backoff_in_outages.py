"""With the default strategy, permanent actors survive a 30-second outage of a dependency. In virtual time.

The model is a tree of `SupervisedChildren`, as in the runtime: a supervisor that escalates is restarted by its parent,
up to the cluster's root.
"""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable, Hashable
from typing import cast

import pytest

from ringcast import PERMANENT, OneForAll, OneForOne, RestForOne
from ringcast.actors.supervision import Strategy
from ringcast.runtime.supervision.rules.children import SupervisedChildren
from ringcast.runtime.supervision.rules.directives import (
    Closed,
    Directive,
    Escalate,
    RemoveChild,
    StartChild,
    StopChild,
)

AWAY = 30.0


class World:
    """A virtual clock with scheduled callbacks."""

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self.rng = random.Random(seed)
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._order = itertools.count()

    def later(self, delay: float, do: Callable[[], None]) -> None:
        heapq.heappush(self._due, (self.now + delay, next(self._order), do))

    def run_until(self, end: float) -> None:
        while self._due and self._due[0][0] <= end:
            self.now, _, do = heapq.heappop(self._due)
            do()
        self.now = end


class TreeActor:
    """An actor in the tree. A leaf needs the dependency to start."""

    def __init__(
        self, world: World, name: str, strategy: Strategy, children: list[TreeActor], above: SupervisedChildren
    ) -> None:
        self.world, self.name, self.children, self.above = world, name, children, above
        self.family = SupervisedChildren(strategy, world.rng)
        self.is_up = self.is_closing = False
        self.starts: list[float] = []
        self.attempt = 0

    def start(self, delay: float) -> None:
        self.attempt += 1
        attempt = self.attempt
        self.world.later(delay, lambda: self.begin(attempt))

    def begin(self, attempt: int) -> None:
        if attempt != self.attempt:
            return  # it was stopped meanwhile
        self.starts.append(self.world.now)
        if not self.children and self.world.now < AWAY:
            self.tell(self.above.failed(self, self.world.now))
            return
        self.is_up = True
        self.tell(self.above.up(self, self.world.now))
        self.family.reopen()
        self.take(self.family.declare([(child, PERMANENT) for child in self.children], 0.0))

    def stop(self) -> None:
        self.is_up = False
        self.attempt += 1
        self.take(self.family.close(is_final=False))

    def tell(self, directives: list[Directive]) -> None:
        """Execute the directives of this supervisor's `SupervisedChildren`."""
        self.supervisor.take(directives)

    supervisor: TreeActor

    def take(self, directives: list[Directive]) -> None:
        for directive in directives:
            match directive:
                case StartChild(child, delay):
                    cast("TreeActor", child).start(delay)
                case StopChild(child, is_final):
                    assert not is_final, "nobody is ended for good"
                    cast("TreeActor", child).stop()
                    self.take(self.family.halted(child))
                case Escalate():
                    self.stop()
                    self.tell(self.above.failed(self, self.world.now))
                case RemoveChild():
                    raise AssertionError("nobody ends")
                case _:
                    assert not isinstance(directive, Closed) or not any(child.is_up for child in self.children)


def grown(world: World, strategy: Strategy, depth: int, width: int) -> tuple[TreeActor, list[TreeActor]]:
    """Build a tree with the default strategy, and return its root and leaves."""
    leaves: list[TreeActor] = []
    root = TreeActor(world, "root", OneForOne(), [], SupervisedChildren(OneForOne(), world.rng))
    root.family = SupervisedChildren(OneForOne(), world.rng, is_root=True)

    def grow(name: str, level: int) -> TreeActor:
        made = TreeActor(world, name, strategy, [], root.family)
        if level < depth:
            made.children = [grow(f"{name}.{place}", level + 1) for place in range(width)]
            for child in made.children:
                child.above, child.supervisor = made.family, made
        else:
            leaves.append(made)
        return made

    top = grow("app", 0)
    top.supervisor = root
    root.family.add(cast("Hashable", top), PERMANENT)
    top.start(0.0)
    return root, leaves


@pytest.mark.parametrize("depth", [0, 1, 2, 3])
@pytest.mark.parametrize("strategy", [OneForOne(), OneForAll(), RestForOne()])
@pytest.mark.parametrize("seed", range(5))
def test_all_actors_survive_an_outage_of_a_dependency(strategy: Strategy, depth: int, seed: int) -> None:
    world = World(seed)
    _, leaves = grown(world, strategy, depth, width=2)
    world.run_until(AWAY + 1.0)
    assert all(leaf.starts for leaf in leaves[:1])
    limit = OneForOne().backoff.limit
    world.run_until(AWAY + limit + 1.0)
    assert [leaf.name for leaf in leaves if not leaf.is_up] == []


def test_the_defaults_give_up_on_a_supervisor_after_three_seconds_and_on_its_tree_never() -> None:
    """A supervisor escalates after 1 + 5 starts, which are 0.1, 0.2, 0.4, 0.8 and 1.6 s apart, with 20% jitter."""
    world = World(0)
    root, (leaf,) = grown(world, OneForOne(), depth=0, width=1)
    world.run_until(AWAY)
    assert len(leaf.starts) == 6
    assert 3.1 * 0.8 <= leaf.starts[-1] <= 3.1 * 1.2
    assert len(root.family) == 1
    world.run_until(60.0)
    assert leaf.is_up
    assert leaf.starts[-1] - leaf.starts[-2] == pytest.approx(OneForOne().backoff.limit)

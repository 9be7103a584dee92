"""Draws workflows: trees of steps of every kind, under every way in which asyncio runs things side by side."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field
from random import Random

CALLS = ("function", "flaky", "once", "method", "once method", "ask", "once ask", "plain ask", "read")
WAITS = ("sleep", "until", "pause")
"""A pause is an `asyncio.sleep`."""
SIDE_BY_SIDE = ("gather", "gather all", "nested gather", "race", "race on", "as_completed", "group", "semaphore")
SIGNALLING = ("pool", "relay")
"""Tasks that wait for each other: workers on an `asyncio.Queue`, and tasks behind an `asyncio.Event`."""
AROUND = ("try", "finally", "timeout", "wait_for", "wait a while", "lock", "limiter", "child")


@dataclass
class Node:
    """A part of a workflow. A release may `add` or `drop` a further step in front of a step.

    A step has the part's name, unless it has a `label`. The arguments of an ask differ in each execution, unless it
    `has_fixed_arguments`.
    """

    kind: str
    name: str
    seconds: float = 0.0
    fails: bool = False
    release: str | None = None
    parts: list[Node] = field(default_factory=list["Node"])
    label: str | None = None
    has_fixed_arguments: bool = False

    def walk(self) -> list[Node]:
        return [self, *(node for part in self.parts for node in part.walk())]

    def __str__(self) -> str:
        marks = (
            f" {self.seconds:g}s" * bool(self.seconds) + " fails" * self.fails + f" {self.release}" * bool(self.release)
        )
        lines = [line for part in self.parts for line in str(part).splitlines()]
        return "\n  ".join([f"{self.name}: {self.kind}{marks}", *lines])


def draw(rng: Random, name: str, side_by_side: tuple[str, ...] = SIDE_BY_SIDE) -> Node:
    """Return a workflow of up to some dozens of steps."""
    names = (f"{name}.{number}" for number in itertools.count())

    def leaf() -> Node:
        if rng.random() < 0.3:
            return Node(rng.choice(WAITS), next(names), rng.choice([0.0, 0.5, 1, 4, 9, 14]))
        release = rng.choice(["add", "drop"]) if rng.random() < 0.2 else None
        seconds = rng.choice([0, 0, 0.001, 0.5, 1, 1, 1.5])  # equal ones end in one write, and a move waits for each
        return Node(rng.choice(CALLS), next(names), seconds, rng.random() < 0.2, release)

    def tree(depth: int, *, may_lock: bool) -> Node:
        if depth == 0 or rng.random() < 0.15:
            return leaf()
        kind = rng.choice(rng.choice([("sequence",), side_by_side, side_by_side, AROUND, AROUND]))
        kind = "try" if kind == "lock" and not may_lock else kind
        count = rng.choice([2, 2, 3, 4]) if kind not in AROUND else 2 if kind in ("try", "finally") else 1
        parts = [tree(depth - 1, may_lock=may_lock and kind != "lock") for _ in range(count)]
        return Node(kind, next(names), rng.choice([0.5, 1, 1, 2, 6]), parts=parts)

    def guarded() -> Node:
        return Node("try", next(names), parts=[tree(rng.choice([1, 2, 2, 3]), may_lock=True), leaf()])

    rest = Node("sleep", next(names), rng.choice([0, 8, 12]))
    return Node("sequence", name, parts=[guarded(), rest, guarded(), Node("function", next(names))])


SLOTS = 3
"""The size of the semaphore for which the workflows of `draw_rival` compete."""


def draw_rival(rng: Random, name: str) -> Node:
    """Return a workflow whose tasks each need a slot of the cluster's one semaphore, for several steps."""
    names = (f"{name}.{number}" for number in itertools.count())

    def work() -> Node:
        return Node(
            rng.choice(["function", "function", "method", "sleep", "pause"]), next(names), rng.choice([0.5, 1.5])
        )

    def slot() -> Node:
        body = Node(rng.choice(["sequence", "gather all", "group"]), next(names), parts=[work(), work()])
        return Node("slot", next(names), parts=[work(), body])

    kind = rng.choice(["gather", "gather all", "group", "as_completed", "pool", "race"])
    return Node("sequence", name, parts=[Node(kind, next(names), parts=[slot() for _ in range(rng.randint(2, 6))])])


def draw_saga(rng: Random, name: str) -> Node:
    """Return a workflow that is made to be cancelled: its parts compensate, and then raise their `RunCancelled`.

    It has no failure, race or timeout, so nothing of its own excuses a compensation that is cut off. A child sleeps for
    longer than a trial lasts, and so ends only if it is cancelled.
    """
    names = (f"{name}.{number}" for number in itertools.count())
    kinds = ("sequence", "gather", "gather all", "nested gather", "as_completed", "group", "semaphore", *SIGNALLING)

    def function() -> Node:
        return Node("function", next(names), rng.choice([0, 0.001, 0.5, 1.5]))

    def undo() -> Node:
        wait = Node(rng.choice(["sleep", "pause"]), next(names), rng.choice([0.5, 4]))
        kind = rng.choice(["sequence", "sequence", "gather", "group"])
        return function() if rng.random() < 0.4 else Node(kind, next(names), parts=[function(), wait, function()])

    def compensated(body: Node) -> Node:
        return Node(rng.choice(["compensate", "compensate", "clean up"]), next(names), parts=[body, undo()])

    def leaf(*, is_endless: bool) -> Node:
        if is_endless:
            return Node("sleep", next(names), 1000)
        return function() if rng.random() < 0.4 else Node("sleep", next(names), rng.choice([1, 4, 14]))

    def tree(depth: int, *, is_endless: bool) -> Node:
        if depth == 0 or rng.random() < 0.15:
            return compensated(leaf(is_endless=is_endless))
        if rng.random() < 0.2:
            return Node("child", next(names), parts=[tree(depth - 1, is_endless=True)])
        parts = [tree(depth - 1, is_endless=is_endless) for _ in range(rng.choice([2, 3, 3]))]
        node = Node(rng.choice(kinds), next(names), parts=parts)
        return compensated(node) if rng.random() < 0.4 else node

    return Node("sequence", name, parts=[tree(rng.choice([1, 2, 2]), is_endless=False), leaf(is_endless=True)])

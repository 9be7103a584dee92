"""What must run once the network is whole again, given all that the programs have asked for."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field


class Wanted(enum.Enum):
    RUNNING = "running"
    STOPPED = "stopped"
    EITHER = "either"
    """A call has failed, or the two sides of a split have asked for opposite things."""


ROOTS = ("plain", "pinned", "pool", "tree", "sampler")
CHILDREN = ("tree/first", "tree/second", "tree/added")
POOL_SIZE = 2


@dataclass
class Model:
    """The wanted state of each name.

    Attributes:
        wanted: The state of each root and child.
        sides: For each root, the sides of the present split that have changed it or its children.
        stopped_in_split: The roots that a side of the present split has stopped.
        has_namesakes: Whether the sides have never met and need a majority, so that each has started its own actors.
        forbidden: The roots that must not even start, because the whole cluster knows that they were stopped.
    """

    wanted: dict[str, Wanted] = field(default_factory=lambda: dict.fromkeys((*ROOTS, *CHILDREN), Wanted.STOPPED))
    sides: dict[str, set[int]] = field(default_factory=dict[str, set[int]])
    stopped_in_split: set[str] = field(default_factory=set[str])
    has_namesakes: bool = False
    forbidden: set[str] = field(default_factory=lambda: set(ROOTS))

    def started(self, root: str, side: int) -> None:
        """Record a spawn by name, or a request to keep running."""
        is_shared = self._touch(root, side)
        if is_shared and root in self.stopped_in_split:
            self.doubt(root)  # the call may have found the very actor that the other side has stopped
            return
        if root == "tree" and self.wanted[root] is Wanted.STOPPED:
            self.wanted |= {"tree/first": Wanted.RUNNING, "tree/second": Wanted.RUNNING}
        self.wanted[root] = Wanted.RUNNING

    def stopped(self, root: str, side: int) -> None:
        """Record a stop."""
        is_shared = self._touch(root, side)
        self.stopped_in_split.add(root)
        if is_shared and root == "sampler":
            self.doubt(root)  # this side may never have heard that it keeps running
        elif is_shared and self.has_namesakes:
            self.doubt(root)  # if this side yields, the other keeps its own actor of that name
        else:
            self._set_with_children(root, Wanted.STOPPED)

    def child_changed(self, child: str, wanted: Wanted, side: int) -> None:
        """Record that a child was added or removed."""
        is_shared = self._touch("tree", side)
        self.wanted[child] = Wanted.EITHER if is_shared else wanted

    def doubt(self, root: str) -> None:
        """Record that a root may run or not."""
        self.stopped_in_split.add(root)
        self._set_with_children(root, Wanted.EITHER)

    def healed(self, running: dict[str, int]) -> list[str]:
        """Return how the activations that tick differ from the model. Then take them as the outcome of all doubts."""
        problems: list[str] = []
        for name, wanted in self.wanted.items():
            full = POOL_SIZE if name == "pool" else 1
            allowed = {Wanted.RUNNING: [full], Wanted.STOPPED: [0], Wanted.EITHER: [0, full]}[wanted]
            if name != "tree" and running.get(name, 0) not in allowed:
                problems.append(f"{name} should be {wanted.value}, and runs {running.get(name, 0)} times")
            # Nothing removes the first child, so it stands for the supervisor.
            is_running = running.get("tree/first" if name == "tree" else name, 0) > 0
            self.wanted[name] = Wanted.RUNNING if is_running else Wanted.STOPPED
        self.sides.clear()
        self.has_namesakes = False
        self.stopped_in_split.clear()
        self.forbidden = {root for root in ROOTS if self.wanted[root] is Wanted.STOPPED}
        return problems

    def _touch(self, root: str, side: int) -> bool:
        """Note that a side changes a root, and return whether another side has done so too."""
        sides = self.sides.setdefault(root, set())
        sides.add(side)
        return len(sides) > 1

    def _set_with_children(self, root: str, wanted: Wanted) -> None:
        self.wanted[root] = wanted
        if root == "tree":
            self.wanted |= dict.fromkeys(CHILDREN, wanted)

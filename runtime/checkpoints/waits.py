"""Records which node each unfinished read or write waits for, so that a `CallTimeout` can name it.

A write has no time limit of its own, because a slow disk may still finish it. Only the actor's caller gives up.
"""

import contextlib
from collections.abc import Generator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

if TYPE_CHECKING:
    from ..activation.cell import Cell

_NOTABLE = 0.25
"""Seconds from which a wait is mentioned. A healthy node is not blamed for a timeout that has another cause."""


@dataclass(slots=True, eq=False)
class CheckpointWait:
    """One read or write, and the node whose answer or disk it needs next."""

    since: float
    node: str

    def set_node(self, node: str) -> None:
        """Record that the operation now waits for this node."""
        self.node = node


class CheckpointWaits:
    """The unfinished operations of one node's actors."""

    def __init__(self) -> None:
        self._waits: dict[Cell, list[CheckpointWait]] = {}

    @contextlib.contextmanager
    def track(self, cell: Cell) -> Generator[CheckpointWait]:
        """Record an operation of an actor for the length of the block. At first it waits for the actor's own node."""
        wait = CheckpointWait(monotonic(), cell.host.node_id)
        waits = self._waits.setdefault(cell, [])
        waits.append(wait)
        try:
            yield wait
        finally:
            waits.remove(wait)
            if not waits:
                del self._waits[cell]

    def describe(self, cell: Cell) -> str | None:
        """Say what an actor's oldest operation waits for, and what to do. Return None unless it has waited long."""
        waits = self._waits.get(cell)
        if waits is None:
            return None
        oldest = waits[0]
        seconds = monotonic() - oldest.since
        if seconds < _NOTABLE:
            return None
        return (
            f"its checkpoint has waited {seconds:.1f} s for node {oldest.node}. If `ringcast status` shows that the "
            f"disk of that node fails, remove the node with `ringcast drain {oldest.node}`"
        )

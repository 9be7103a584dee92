"""Watches the activations and the worker processes of plain-function jobs in a simulated cluster.

A simulated function runs in an instant, so it cannot record by itself what overlaps with it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from unittest import mock

from ringcast.runtime.activation.cell import Cell
from ringcast.runtime.activation.placement.ownership import NOT_ADMITTED, PINNED, PartitionOwnership
from ringcast.runtime.workers.jobs.job_workers import Reservation
from ringcast.testing import Cluster, ClusterNode


class OnNode(NamedTuple):
    """A job's cell in one run of a node's process."""

    cell: Cell
    node: ClusterNode
    starts: int

    @property
    def is_alive(self) -> bool:
        return self.node.is_running and self.node.starts == self.starts

    @property
    def is_suspended(self) -> bool:
        """Whether the node has stopped the job's process, because its lease has expired."""
        suspended = self.node.node._parts.workers.links._suspended
        return any(process in suspended for process in self.cell.processes or ())


@dataclass
class JobProbe:
    """`on_attempt` gets each attempt that begins, and the others that are under way."""

    cluster: Callable[[], Cluster]
    on_attempt: Callable[[Cell, list[Cell]], None] = lambda cell, others: None
    moves: int = 0
    second_activations: list[str] = field(default_factory=list[str])
    _latest: dict[str, OnNode] = field(default_factory=dict[str, OnNode])
    _attempts: list[OnNode] = field(default_factory=list[OnNode])

    def _here(self, cell: Cell) -> OnNode:
        node = self.cluster().here()
        assert isinstance(node, ClusterNode)
        return OnNode(cell, node, node.starts)

    def _admitted(self, cell: Cell) -> None:
        self.moves += cell.partition == PINNED
        earlier = self._latest.get(cell.name)
        later = self._latest[cell.name] = self._here(cell)
        if earlier is None or earlier.cell is cell or earlier.cell.partition == NOT_ADMITTED:
            return
        # A host redelivers the messages of a cell that it removes before it resets the cell's partition. That cell has
        # no actor and no task any more. On another node, no activation may start even then.
        if earlier.cell.host is cell.host and not earlier.cell.is_registered:
            return
        if earlier.is_alive and earlier.node.has_lease:
            self.second_activations.append(f"{cell.name} on {later.node.name} and {earlier.node.name}")

    @contextlib.contextmanager
    def watching(self) -> Generator[None]:
        real_enter = PartitionOwnership.enter
        real_run = Reservation.run

        def enter(ownership: PartitionOwnership, cell: Cell) -> bool:
            is_admitted = real_enter(ownership, cell)
            if is_admitted and cell.actor_class.is_plain_job:
                self._admitted(cell)
            return is_admitted

        async def run(reservation: Reservation, *args: Any, **options: Any) -> Any:
            attempt = self._here(reservation._cell)
            others = [other.cell for other in self._attempts if other.is_alive and not other.is_suspended]
            self.on_attempt(attempt.cell, others)
            self._attempts.append(attempt)
            try:
                return await real_run(reservation, *args, **options)
            finally:
                self._attempts.remove(attempt)

        with mock.patch.object(PartitionOwnership, "enter", enter), mock.patch.object(Reservation, "run", run):
            yield

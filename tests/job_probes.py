"""Watches the worker processes of plain-function jobs in a simulated cluster.

A simulated function runs in an instant, so it cannot record by itself what overlaps with it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from unittest import mock

from ringcast.runtime.activation.cell import Cell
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
        """Whether the job's machine is paused, or its node has stopped the process because its lease has expired."""
        if self.node.node.process.is_paused:
            return True
        suspended = self.node.node._parts.workers.links._suspended
        return any(process in suspended for process in self.cell.processes or ())


@dataclass
class JobProbe:
    """`on_attempt` gets each attempt that begins, and the others that are under way."""

    cluster: Callable[[], Cluster]
    on_attempt: Callable[[Cell, list[Cell]], None] = lambda cell, others: None
    overlaps: list[str] = field(default_factory=list[str])
    """The jobs that have begun an attempt while another of theirs was under way."""
    _attempts: list[OnNode] = field(default_factory=list[OnNode])

    def _here(self, cell: Cell) -> OnNode:
        node = self.cluster().here()
        assert isinstance(node, ClusterNode)
        return OnNode(cell, node, node.starts)

    @contextlib.contextmanager
    def watching(self) -> Generator[None]:
        real_run = Reservation.run

        async def run(reservation: Reservation, *args: Any, **options: Any) -> Any:
            attempt = self._here(reservation._cell)
            others = [other.cell for other in self._attempts if other.is_alive and not other.is_suspended]
            if any(other.name == attempt.cell.name for other in others):
                self.overlaps.append(f"{attempt.cell.name} on {attempt.node.name}")
            self.on_attempt(attempt.cell, others)
            self._attempts.append(attempt)
            try:
                return await real_run(reservation, *args, **options)
            finally:
                self._attempts.remove(attempt)

        with mock.patch.object(Reservation, "run", run):
            yield

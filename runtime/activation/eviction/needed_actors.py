"""`NeededActors`: keeps the actors that no other member can host, while a leaving node's jobs and tasks still run.

Work that calls an actor which moves simply reaches it on its next node. An actor without one would be gone, and the
work would fail although the drain lets it finish.
"""

import math
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host

LAST_MESSAGES = 2.0
"""Seconds for which such an actor works through its mailbox after the work has ended, whose tells may be in there."""


class NeededActors:
    """The actors that one drain retires last.

    Attributes:
        is_work_running: Whether a job or a task that was running when the drain began has not ended.
    """

    def __init__(self, host: Host) -> None:
        """Begin the drain of a host, which takes no further jobs."""
        self.is_work_running = False
        self._host = host
        self._work_seen_at = -math.inf
        self._spawned: set[Cell] = set()
        """The spawned actors without another host, and their supervisors, which would stop them."""
        self._has_spawned_with_messages = False
        self._view_version: int | None = None

    def review(self) -> None:
        """Find out whether work still runs, and which actors could move under the present view."""
        host = self._host
        self.is_work_running = bool(host.job_attempts) or host.has_unfinished_tasks()
        if not self.is_work_running:
            self._has_spawned_with_messages = any(cell.queue for cell in self._spawned)
            return
        self._work_seen_at = monotonic()
        if self._view_version != host.classes.version:
            self._view_version = host.classes.version
            self._spawned = host.supervision.actors_without_successor()

    def keeps(self, cell: Cell) -> bool:
        """Return whether an actor must go on answering."""
        has_messages = bool(cell.queue) if cell.spawn_state is None else self._has_spawned_with_messages
        has_last_messages = has_messages and monotonic() < self._work_seen_at + LAST_MESSAGES
        if not (self.is_work_running or has_last_messages):
            return False
        if cell.spawn_state is not None:
            return cell in self._spawned
        if self._host.lingering.is_needed_here(cell) and not self._host.classes.owners(cell.actor_class):
            return True  # Its pin keeps its key here.
        # Only the last node still owns its keys. There, a durable actor can start again for each call without a loss.
        is_in_memory = not (cell.actor_class.is_durable or cell.actor_class.traits.leaves_last)
        return is_in_memory and not self._host.supervision.has_successors()

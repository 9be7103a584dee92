"""`JobPause`: lets a worker's running jobs finish before it restarts, however long they take.

The node begins no further job meanwhile, and does everything else as usual. A plain job that waits for it moves to a
node with a free process. An async job cannot move, and would occupy a slot of the whole cluster. So the worker also
stops hosting the async jobs that others can run. It keeps the rest, so that they can still be enqueued.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ....actors.actor import imported_types
from ....actors.job_target import is_job_class, needs_job_workers
from ....discovery.features import SERVES, listed_value
from ...activation.pins.running_steps import step_to_wait_for

if TYPE_CHECKING:
    from ...node.node import Node


class JobPause:
    """The jobs of one worker's node."""

    def __init__(self, node: Node) -> None:
        self._host = node._host
        self._line = node._parts.workers.job_line

    def pause(self) -> list[str]:
        """Begin no further job, and return those that are `running`."""
        self._line.pause()
        return self.running()

    def resume(self) -> None:
        """Undo `pause`."""
        self._line.resume()

    def running(self) -> list[str]:
        """Return the name and the id of each job whose attempt is under way."""
        now = monotonic()
        return sorted(
            f"{name} {cell.key}"
            for name, hosted in self._host.classes.by_name.items()
            if hosted.is_here and is_job_class(hosted.actor.cls)
            for cell in hosted.cells.values()
            if self._line.has_turn(cell) or step_to_wait_for(cell, now) is not None
        )

    def classes_for_others(self) -> frozenset[str]:
        """Return the classes that the node should not host now."""
        if not self._line.is_paused:
            return frozenset()
        others = [
            member
            for member in self._host.members.values()
            if member.id != self._host.node_id
            and not member.leaving
            and listed_value(member.features, SERVES) is not None  # A script may be gone in a moment.
        ]
        async_jobs = imported_types(lambda cls: is_job_class(cls) and not needs_job_workers(cls))
        return frozenset(job.name for job in async_jobs if any(job.name in member.hosts for member in others))

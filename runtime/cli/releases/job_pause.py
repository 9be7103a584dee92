"""`JobPause`: lets a worker's running jobs finish before it restarts, however long they take.

The node begins no further job meanwhile, and does everything else as usual. Other nodes take the jobs that wait. Each
host of an async job takes only its share of the slots, so the worker also stops hosting those that others can run.
It keeps the rest, so that they can still be enqueued.
"""

from typing import TYPE_CHECKING

from ....actors.actor import imported_types
from ....actors.job_target import is_job_class, needs_job_workers
from ....discovery.features import SERVES, listed_value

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
        return sorted(f"{cell.actor_class.name} {cell.key}" for cell in self._host.job_attempts)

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

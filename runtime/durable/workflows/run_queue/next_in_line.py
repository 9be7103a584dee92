"""`NextInLine`: the waiting jobs that can start early, and the choice among them. No I/O and no clock.

Sent jobs reach their queue in blocks, one from each node. Starting them in that order would use one node at a time. So
among jobs that could have been delivered in either order, one whose node has a free process goes first.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from ..history.format import decode
from .rules import Item, QueuedRun, time_of

LOOK_AHEAD = 256
"""How many waiting jobs are kept ready. Sent jobs are delivered in pages of this size."""

DELIVERED_TOGETHER = 3.0
"""The most seconds between the deliveries of two jobs that may start in either order."""


class WaitingJob(NamedTuple):
    """A waiting job with the key and the value of its stored item, and the node that had it when that was read."""

    key: str
    value: bytes
    run: QueuedRun
    node: str | None


def may_overtake(run: QueuedRun, first: QueuedRun) -> bool:
    """Return whether a job may start before the first in line, because it could as well have arrived before that.

    That is so if it was sent before the first was delivered, and was itself delivered at about that time. One that
    arrives much later, as after a long transaction, waits for its turn. So does a job from ``enqueue``, whose place is
    promised.
    """
    is_sent = run.sent_at > 0
    if not is_sent or run.priority != first.priority:
        return False
    first_delivered_at = time_of(first.ticket)
    was_under_way = run.sent_at <= first_delivered_at
    return was_under_way and time_of(run.ticket) - first_delivered_at <= DELIVERED_TOGETHER


class NextInLine:
    """The front of one queue as of its last write, without the jobs that have been taken since."""

    def __init__(self, node_of: Callable[[QueuedRun], str | None]) -> None:
        """`node_of` returns the node on which a job is, or would be started."""
        self._node_of = node_of
        self._waiting: dict[str, WaitingJob] = {}
        """By their keys, in the queue's order."""
        self._processes: Mapping[str | None, int] = {}
        self._nodes_of_running: dict[str, str | None] = {}
        """By ticket. Finding a node is costly, so it is done once between two writes."""

    def refill(self, items: Iterable[Item], processes: Mapping[str | None, int]) -> None:
        """Replace the line with these stored items. `processes` has the number of worker processes of each node."""
        # After a change of workers, jobs have other nodes. One whose node is gone would be overtaken for ever.
        known = self._waiting if processes == self._processes else {}
        self._waiting = {key: known.get(key) or self._decode(key, value) for key, value in items}
        self._processes = processes
        self._nodes_of_running.clear()  # Some of them may have moved.

    def _decode(self, key: str, value: bytes) -> WaitingJob:
        run = QueuedRun.of(decode(value))
        return WaitingJob(key, value, run, self._node_of(run))

    def take(self, most: int, running: Iterable[QueuedRun]) -> list[WaitingJob]:
        """Remove and return up to `most` jobs, in the order in which they start. The jobs `running` use processes."""
        # With one node there is nothing to choose.
        free = self._free_processes(running) if len(self._processes) > 1 else None
        taken: list[WaitingJob] = []
        while self._waiting and len(taken) < most:
            chosen = next(iter(self._waiting.values()))
            if free is not None:
                chosen = self._first_with_process(chosen, free)
                free[chosen.node] -= 1
                self._nodes_of_running[chosen.run.ticket] = chosen.node
            del self._waiting[chosen.key]
            taken.append(chosen)
        return taken

    def _free_processes(self, running: Iterable[QueuedRun]) -> Counter[str | None]:
        """Return how many processes of each node are left over by the running jobs of this queue."""
        free = Counter(self._processes)
        for run in running:
            if run.ticket not in self._nodes_of_running:
                self._nodes_of_running[run.ticket] = self._node_of(run)
            free[self._nodes_of_running[run.ticket]] -= 1
        return free

    def _first_with_process(self, first: WaitingJob, free: Counter[str | None]) -> WaitingJob:
        """Return the earliest job whose node has a free process, or `first` if that job may not pass the others."""
        for job in self._waiting.values():
            if not may_overtake(job.run, first.run):
                break  # No later job may pass this one either.
            if free[job.node] > 0:
                return job
        return first

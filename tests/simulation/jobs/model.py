"""What the manual promises about the order in which queued runs start, written as simply as possible."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import NamedTuple


class ModelJob(NamedTuple):
    number: int
    group: str
    priority: int


@dataclass
class QueueModel:
    """`groups` has the waiting jobs of each group, in the order of the groups' turns."""

    limit: int | None
    per_group: int | None = None
    running: list[ModelJob] = field(default_factory=list[ModelJob])
    groups: dict[str, list[ModelJob]] = field(default_factory=dict[str, list[ModelJob]])

    @property
    def queued(self) -> list[ModelJob]:
        return [job for jobs in self.groups.values() for job in jobs]

    def add(self, job: ModelJob) -> None:
        self.groups.setdefault(job.group, []).append(job)

    def remove(self, job: ModelJob) -> None:
        if job in self.running:
            self.running.remove(job)
        elif job in self.queued:
            self.groups[job.group].remove(job)
            if not self.groups[job.group]:
                del self.groups[job.group]

    def start_jobs(self) -> list[ModelJob]:
        """Fill the free slots, and return the jobs that have got them."""
        started: list[ModelJob] = []
        while len(self.running) < (self.limit or math.inf):
            group = next(filter(self._has_room, self.groups), None)
            if group is None:
                break
            self.groups[group] = self.groups.pop(group)  # to the back
            job = max(self.groups[group], key=lambda job: job.priority)  # the first of equals
            self.remove(job)
            self.running.append(job)
            started.append(job)
        return started

    def _has_room(self, group: str) -> bool:
        return sum(job.group == group for job in self.running) < (self.per_group or math.inf)

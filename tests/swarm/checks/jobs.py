"""Checks of workflows with a concurrency limit, and of functions with ``@job``."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from ..workload.jobs import LIMIT, PER_GROUP
from .promises import Violation


def slots() -> Iterator[Violation]:
    for job in record.limited_jobs.values():
        if len(job.groups_running) > LIMIT or job.groups_running.count(job.group) > PER_GROUP:
            yield Violation("job-limit", job)
        if job.is_owed:
            yield Violation("job-stuck", job)


def follow_ups() -> Iterator[Violation]:
    for job in record.function_jobs.values():
        if (job.is_ok or job.follow_ups) and list(job.follow_ups.values()) != [job.failures + 1]:
            yield Violation("job-follow-up", job)


CHECKS = (slots, follow_ups)

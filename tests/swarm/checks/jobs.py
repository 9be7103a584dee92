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
        is_wrong = list(job.follow_ups.values()) not in ([], [job.failures + 1])
        # As for a workflow's sleep, a wait that has begun while the date was ahead lasts that much longer.
        has_wait = job.delay > 0 or job.failures > 0
        is_misdated = has_wait and max(record.date_steps(job.sent, record.now), default=0) > 0
        if is_wrong or (job.is_owed and not is_misdated):
            yield Violation("job-follow-up", job)


CHECKS = (slots, follow_ups)

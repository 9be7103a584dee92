"""What the record of a job's only step says about its attempts. No I/O and no clock.

The error of an attempt is never put into the run's header, because every release takes a run with that for failed.
"""

from __future__ import annotations

from typing import NamedTuple

from .records import StepRecord

JOB_STEP = "run"
"""The name of a job's handler and of its only step. It is stored."""


class FailedAttempt(NamedTuple):
    """The latest attempt of a job that will make another.

    Attributes:
        number: 1 for the first attempt.
        error: Its exception, in the form ``class: message``.
        ended: The Unix time of its end.
    """

    number: int
    error: str
    ended: float


def failed_attempt_in(record: StepRecord | None) -> FailedAttempt | None:
    """Return the failed attempt in the record of a job's step. None if there was none, or the step has ended."""
    if record is None or not record.is_open or record.error is None:
        return None
    ended_ms = record.times[-1] if record.times else 0
    return FailedAttempt(record.tries, record.error, ended_ms / 1000)

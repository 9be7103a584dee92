"""What the stored records of a job say about its attempts, and about why it waits. No I/O and no clock.

The error of an attempt is never put into the run's header, because a run with an error there counts as failed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from .format import decode_record, extras_in, extras_key, record_key
from .records import StepRecord
from .status import RunStatus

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


class JobProgress(NamedTuple):
    """What a listing says about a job that has neither ended nor failed. The names are those of its JSON fields.

    Attributes:
        attempt: The number of its latest attempt that has failed, or 0.
        attempt_error: The exception of that attempt.
        next_attempt_at: While it waits for its delay or its backoff, the Unix time at which it joins its queue.
        blocked_reason: Why it is blocked. None if that is not stored.
    """

    attempt: int = 0
    attempt_error: str | None = None
    next_attempt_at: float | None = None
    blocked_reason: str | None = None


def step_key(header_key: str) -> str:
    """Return the key of the item with the record of a job's step, given that of its header."""
    return record_key(header_key, 0, JOB_STEP)


def progress_keys(header_key: str) -> list[str]:
    """Return the keys of the items that `progress_in` needs."""
    return [step_key(header_key), extras_key(header_key)]


def progress_in(items: Mapping[str, bytes], header_key: str, status: str) -> JobProgress:
    """Return the progress of a job with this status, from those of its `progress_keys` that exist."""
    if status in (RunStatus.DONE, RunStatus.FAILED, RunStatus.CANCELLED):
        return JobProgress()
    is_blocked = status == RunStatus.BLOCKED
    stored_step, stored_extras = map(items.get, progress_keys(header_key))
    try:
        record = None if stored_step is None else decode_record(stored_step)
        reason = extras_in(decode_record(stored_extras)).blocked_reason if is_blocked and stored_extras else ""
    except ValueError:
        return JobProgress(blocked_reason="a stored item of it is damaged" if is_blocked else None)
    failed = failed_attempt_in(record)
    return JobProgress(
        attempt=0 if failed is None else failed.number,
        attempt_error=None if failed is None else failed.error,
        next_attempt_at=record.due if record is not None and status == RunStatus.WAITING else None,
        blocked_reason=reason or None,
    )

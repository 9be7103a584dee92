"""The status of a run, and the events that change it. No I/O and no clock.

    queued ──▶ running ◀──▶ waiting
                 │ ▲
                 ▼ │ retry
               failed        done, cancelled: the run is deleted, or moved to the archive

A queued, running or waiting run is `blocked` while this node's code does not fit its history. That is not stored in its
header, because the next deployment may fit. Everything else follows from the header, and only `after` changes that.

A run may crash the process that executes it, and would then crash each node that resumes it. Nothing can be written
during a crash. So a crash is counted in advance, before a running run is resumed, and is taken back once the run has
shown that it is harmless.
"""

import enum
from typing import Any

from .records import RunHeader

CRASHES_MAX = 5
"""How often in a row a process may end during a run, without an outcome in between, before the run fails."""


class RunStatus(enum.StrEnum):
    """Where a run stands. Users see these words."""

    QUEUED = "queued"
    """The run is saved, and waits for an earlier run of its handler to end, or for a slot."""
    RUNNING = "running"
    """Its own code may be running. Only in this status does a crash count against it."""
    WAITING = "waiting"
    """Each of its tasks waits for a time, a condition, a next try, a child, a lock, a device, or another such task."""
    BLOCKED = "blocked"
    """The deployed code does not fit what is stored."""
    DONE = "done"
    FAILED = "failed"
    """Its handler has raised, or it keeps crashing its process. It stays until a caller or an operator has seen it."""
    CANCELLED = "cancelled"
    """It was cancelled, and its handler has let the `RunCancelled` through."""


class StatusEvent(enum.Enum):
    """Something that happens to a stored run, and may change its header."""

    RESUMED = "resumed"
    """An activation is about to execute it. This counts a crash in advance."""
    SURVIVED = "survived"
    """The activation that executed it has ended, and the process has not. This takes that one crash back."""
    CLEARED = "cleared"
    """It has run for some minutes, or cannot run at all, so earlier crashes say nothing about it."""
    STEP_OPENED = "step_opened"
    """It has recorded a step that has no outcome yet."""
    STEP_ENDED = "step_ended"
    """It has recorded an outcome."""
    SUSPENDED = "suspended"
    """It has done nothing but wait for a while."""
    CANCELLED = "cancelled"
    """Somebody has asked it to cancel."""
    CONTINUED = "continued"
    """It has continued as new. A cancellation that carries over is a further event."""
    RAISED = "raised"
    """Its handler has raised, and no caller is there to learn of that."""
    RETRIED = "retried"
    """An operator has asked for the failed run to be resumed."""


def status_of(header: RunHeader, *, has_begun: bool = True, fits: bool = True) -> RunStatus:
    """Return the status of a run that has not ended.

    Args:
        header: The run's header.
        has_begun: False while the run is queued behind another.
        fits: False if the deployed code does not fit the run.
    """
    if header.error is not None:
        return RunStatus.FAILED
    if not fits:
        return RunStatus.BLOCKED
    if header.is_suspended:
        return RunStatus.WAITING
    return RunStatus.RUNNING if has_begun else RunStatus.QUEUED


def end_of(header: RunHeader, *, has_raised: bool, is_cancellation: bool) -> RunStatus:
    """Return the final status of a run whose handler has ended. `is_cancellation`: it has raised `RunCancelled`."""
    if not has_raised:
        return RunStatus.DONE
    # A `RunCancelled` in a run that nobody has cancelled comes from a child, and is a failure like any other.
    return RunStatus.CANCELLED if header.is_cancelled and is_cancellation else RunStatus.FAILED


def after(header: RunHeader, event: StatusEvent, error: str = "", failure: list[Any] | None = None) -> RunHeader:
    """Return a run's header after an event. `error` and `failure` describe the exception of `StatusEvent.RAISED`."""
    status = status_of(header)
    if event is StatusEvent.CANCELLED:
        return header._replace(is_cancelled=True, is_suspended=False)
    if status is RunStatus.FAILED:
        # A failed run does not execute, so only a retry changes it.
        return header._replace(error=None, failure=None, is_suspended=False) if event is StatusEvent.RETRIED else header
    match event:
        case StatusEvent.RESUMED if status is RunStatus.RUNNING and header.crashes >= CRASHES_MAX:
            why = f"its node has ended during {header.crashes} tries in a row: does it crash the process?"
            return header._replace(error=why, crashes=0)
        case StatusEvent.RESUMED if status is RunStatus.RUNNING:
            return header._replace(crashes=header.crashes + 1)
        case StatusEvent.SURVIVED:
            return header._replace(crashes=max(header.crashes - 1, 0))
        case StatusEvent.CLEARED:
            return header._replace(crashes=0)
        case StatusEvent.STEP_OPENED:
            return header._replace(is_suspended=False)
        case StatusEvent.STEP_ENDED:
            return header._replace(is_suspended=False, crashes=0)
        case StatusEvent.SUSPENDED:
            return header._replace(is_suspended=True, crashes=0)
        case StatusEvent.CONTINUED:
            return header._replace(is_cancelled=False, is_suspended=False, crashes=0)
        case StatusEvent.RAISED:
            return header._replace(error=error, failure=failure, crashes=0)
        case _:
            return header

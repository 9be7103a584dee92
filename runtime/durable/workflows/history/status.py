"""The status of a run, and the events that change it. No I/O and no clock.

    queued ──▶ running ◀──▶ waiting
                 │ ▲
                 ▼ │ retry
               failed        done, cancelled: the run is deleted, or kept in the `archive`

A run of any of the first three is `blocked` while this node's code does not fit it. That is not stored, because another
release may fit. Everything else follows from the run's `RunHeader`, and only `after` changes that.

A run may end the process that runs it, which no memory survives. So a running run counts a crash before it is resumed,
and takes that back when it shows that it has lived.
"""

from __future__ import annotations

import enum
from typing import Any

from .records import RunHeader

CRASHES_MAX = 5
"""How often in a row a process may end during a run, without a record in between, before the run is put aside."""


class RunStatus(enum.StrEnum):
    """Where a run stands."""

    QUEUED = "queued"
    """The run is saved, and has not begun."""
    RUNNING = "running"
    """Its own code may be running. Only here does a crash count against it."""
    WAITING = "waiting"
    """Each of its tasks waits for a time, a condition, a next try, a child, or another such task."""
    BLOCKED = "blocked"
    """Today's code does not fit what is stored."""
    DONE = "done"
    FAILED = "failed"
    """Its handler has raised, or it keeps ending its process. It stays until a caller or an operator has seen that."""
    CANCELLED = "cancelled"
    """Its handler has let a `RunCancelled` through."""


class RunEvent(enum.Enum):
    """An event that can change the status of a stored run."""

    RESUMED = "resumed"
    """An activation is about to run its code."""
    SURVIVED = "survived"
    """The activation that ran it has ended, and the process has not."""
    LIVED = "lived"
    """It has run for some minutes, or cannot run at all, so that earlier crashes say nothing about it."""
    STIRRED = "stirred"
    """It has recorded a step that has not ended."""
    PROGRESSED = "progressed"
    """It has recorded an outcome."""
    RESTED = "rested"
    """It has only waited for a while."""
    CANCELLED = "cancelled"
    RAISED = "raised"
    """Its handler has raised, and no caller is known to learn of that."""
    RETRIED = "retried"


def status_of(header: RunHeader, *, has_begun: bool = True, fits: bool = True) -> RunStatus:
    """Return the status of a stored run."""
    if header.error is not None:
        return RunStatus.FAILED
    if not fits:
        return RunStatus.BLOCKED
    if header.is_suspended:
        return RunStatus.WAITING
    return RunStatus.RUNNING if has_begun else RunStatus.QUEUED


def end_of(header: RunHeader, *, has_raised: bool, is_cancellation: bool) -> RunStatus:
    """Return the status of a run whose handler has ended. `is_cancellation` says that it has raised `RunCancelled`."""
    if not has_raised:
        return RunStatus.DONE
    return RunStatus.CANCELLED if header.is_cancelled and is_cancellation else RunStatus.FAILED


def after(header: RunHeader, event: RunEvent, error: str = "", failure: list[Any] | None = None) -> RunHeader:
    """Return a run's head after an event. `error` and `failure` describe the exception of `RunEvent.RAISED`."""
    status = status_of(header)
    if event is RunEvent.CANCELLED:
        return header._replace(is_cancelled=True, is_suspended=False)
    if status is RunStatus.FAILED:
        return header._replace(error=None, failure=None, is_suspended=False) if event is RunEvent.RETRIED else header
    match event:
        case RunEvent.RESUMED if status is RunStatus.RUNNING and header.crashes >= CRASHES_MAX:
            why = f"its node has ended during {header.crashes} tries in a row: does it crash the process?"
            return header._replace(error=why, crashes=0)
        case RunEvent.RESUMED if status is RunStatus.RUNNING:
            return header._replace(crashes=header.crashes + 1)
        case RunEvent.SURVIVED:
            return header._replace(crashes=max(header.crashes - 1, 0))
        case RunEvent.LIVED:
            return header._replace(crashes=0)
        case RunEvent.STIRRED:
            return header._replace(is_suspended=False)
        case RunEvent.PROGRESSED | RunEvent.RESTED:
            return header._replace(is_suspended=event is RunEvent.RESTED, crashes=0)
        case RunEvent.RAISED:
            return header._replace(error=error, failure=failure, crashes=0)
        case _:
            return header

"""The states of a short job, and the table that says what each event does in each of them.

    ARRIVING ─┐            ┌─▶ RUNNING ───▶ SUCCEEDED
              ├─▶ QUEUED ──┤
    LOADING ──┘            └─▶ UNLOADING ─▶ ENDED

In the first five states the short job is responsible for its row. Each of them also leads to `WOKEN` if the actor
starts, and to `ENDED` if the activation ends. That can happen during any ``await``, so the other events may come late.
The table keeps two rules:

* A job that has given up its row never takes it back, and begins no further write.
* A success that is saved stands, whatever has happened during its write. Nobody makes another attempt.

The table calls some pairs of state and event impossible. A real node ignores those, and a simulation fails.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from ..impossible_events import report_impossible_event


class ShortJobState(enum.StrEnum):
    """Where a short job stands."""

    ARRIVING = "arriving"
    """Its new row is being claimed and written."""
    LOADING = "loading"
    """It has got a slot, but was not in memory. Its row is being claimed and read."""
    QUEUED = "queued"
    """It has the claim on its row, and waits for a slot."""
    UNLOADING = "unloading"
    """It saves that the queue has its ticket, in order to leave memory until it gets a slot."""
    RUNNING = "running"
    """It has a slot, and makes its attempt or saves its success. Its row still says that it is queued."""
    SUCCEEDED = "succeeded"
    """Its result is saved."""
    WOKEN = "woken"
    """The actor is responsible for the row. An attempt that is under way continues, and waits to be joined."""
    WOKEN_TOO_LATE = "woken too late"
    """The actor began to start while the result was being saved. It keeps the cell, and finds the job done."""
    ENDED = "ended"
    """It has left the short path unfinished. A later activation continues from whatever is stored."""


class ShortJobEvent(enum.StrEnum):
    """Something that happens to a short job."""

    ROW_READY = "row ready"
    """Its row was saved or loaded."""
    GAVE_UP = "gave up"
    """It could not be saved, loaded or started without its actor."""
    QUEUE_ANSWERED = "queue answered"
    QUEUE_FAILED = "queue failed"
    """The request that should bring it to its queue has failed."""
    WAITED_TOO_LONG = "waited too long"
    UNLOADED = "unloaded"
    GOT_SLOT = "got slot"
    RETURNED = "returned"
    """The function has returned, and has left nothing but its result to save."""
    BATCH_READY = "batch ready"
    """The wait for other results, which share a write with this one, is over."""
    RESULT_SAVED = "result saved"
    ATTEMPT_ENDED = "attempt ended"
    """The attempt's task has ended, for whatever reason."""
    ACTOR_STARTING = "actor starting"
    """The actor is about to claim the row."""
    ACTOR_LOADED = "actor loaded"
    CANCELLED = "cancelled"
    """The actor is about to give up the job's slot, as it does when the job is cancelled."""
    MOVE = "move"
    """The activation is asked to move to another node. The function has been called, and nobody has joined it."""
    STOP_BEFORE_CALL = "stop before call"
    """The activation is asked to end or move while the attempt still waits to call the function."""
    STOP_DURING_CALL = "stop during call"
    """The activation must end without a join while the function is running."""
    STOP_AFTER_CALL = "stop after call"
    """The activation must end without a join, and the function has returned or raised."""
    DEACTIVATED = "deactivated"


class ShortJobAction(enum.Enum):
    """An action that a short job's state machine returns for an event, and that its caller must carry out."""

    NOTHING = enum.auto()
    SCHEDULE_UNLOADING = enum.auto()
    UNLOAD = enum.auto()
    WAIT_FOR_BATCH = enum.auto()
    SAVE_RESULT = enum.auto()
    ANSWER_HANDLES = enum.auto()
    WAKE_ACTOR = enum.auto()
    HAND_OVER_ATTEMPT = enum.auto()
    POSTPONE_MOVE = enum.auto()
    CANCEL_ATTEMPT = enum.auto()
    ABORT_ATTEMPT = enum.auto()
    """Cancel it, discard any outcome, and wait until it is gone."""


class ShortJobReaction(NamedTuple):
    """One entry of the table. Without `becomes`, the job stays in its state."""

    becomes: ShortJobState | None = None
    action: ShortJobAction = ShortJobAction.NOTHING


_State = ShortJobState
_Event = ShortJobEvent
_Action = ShortJobAction

OWNS_ROW = (_State.ARRIVING, _State.LOADING, _State.QUEUED, _State.UNLOADING, _State.RUNNING)
"""The states in which the short job, and not an actor, is responsible for the row."""

NEEDS_NO_CELL = (_State.SUCCEEDED, _State.ENDED)
"""The states in which the job has nothing left to do, and has not passed its cell on to an actor."""

_OTHERWISE = None
"""Stands for all states that an event's entry does not name."""

_IGNORE = ShortJobReaction()

_IMPOSSIBLE = None
"""Stands in place of the reaction where the event cannot occur."""

_Entries = dict[ShortJobState | None, ShortJobReaction | None]
"""The reactions to one event, by state."""

_BEFORE_ATTEMPT = (_State.ARRIVING, _State.LOADING, _State.QUEUED, _State.UNLOADING)
"""The states in which the job cannot have an attempt."""

_NEEDS_ATTEMPT: _Entries = dict.fromkeys(_BEFORE_ATTEMPT, _IMPOSSIBLE)
"""The entries of an event that concerns the attempt."""

_NEEDS_ROW: _Entries = dict.fromkeys((_State.ARRIVING, _State.LOADING), _IMPOSSIBLE)
"""The entries of an event that follows the job's first write or read."""

_GAVE_UP_ROW: _Entries = dict.fromkeys((_State.WOKEN, _State.ENDED), _IGNORE)
"""The entries of an event that comes too late if the job has given up its row during an ``await``."""

_TABLE: dict[ShortJobEvent, _Entries] = {
    # ---- arriving and waiting ----
    _Event.ROW_READY: {
        _State.ARRIVING: ShortJobReaction(becomes=_State.QUEUED),
        _State.LOADING: ShortJobReaction(becomes=_State.QUEUED),
        **_GAVE_UP_ROW,  # An actor will find the row in the store.
        _OTHERWISE: _IMPOSSIBLE,
    },
    _Event.GAVE_UP: {
        **dict.fromkeys(OWNS_ROW, ShortJobReaction(becomes=_State.ENDED)),
        _OTHERWISE: _IGNORE,
    },
    _Event.QUEUE_ANSWERED: {
        _State.QUEUED: ShortJobReaction(action=_Action.SCHEDULE_UNLOADING),
        **_NEEDS_ROW,
        _OTHERWISE: _IGNORE,  # The slot or the actor has come before the answer.
    },
    _Event.QUEUE_FAILED: {
        _State.QUEUED: ShortJobReaction(action=_Action.WAKE_ACTOR),  # It repeats the request for as long as it takes.
        **_NEEDS_ROW,
        _OTHERWISE: _IGNORE,
    },
    _Event.WAITED_TOO_LONG: {
        _State.QUEUED: ShortJobReaction(becomes=_State.UNLOADING, action=_Action.UNLOAD),
        **_NEEDS_ROW,
        _OTHERWISE: _IGNORE,
    },
    _Event.UNLOADED: {
        _State.UNLOADING: ShortJobReaction(becomes=_State.ENDED),
        **_GAVE_UP_ROW,
        _OTHERWISE: _IMPOSSIBLE,
    },
    _Event.GOT_SLOT: {
        _State.QUEUED: ShortJobReaction(becomes=_State.RUNNING),
        _OTHERWISE: _IGNORE,  # The queue starts the job through its actor.
    },
    # ---- success ----
    _Event.RETURNED: {
        _State.RUNNING: ShortJobReaction(action=_Action.WAIT_FOR_BATCH),
        **_GAVE_UP_ROW,  # Only the row's owner may save the result.
        _OTHERWISE: _IMPOSSIBLE,
    },
    _Event.BATCH_READY: {
        _State.RUNNING: ShortJobReaction(action=_Action.SAVE_RESULT),
        **_GAVE_UP_ROW,
        _OTHERWISE: _IMPOSSIBLE,
    },
    _Event.RESULT_SAVED: {
        _State.RUNNING: ShortJobReaction(becomes=_State.SUCCEEDED),
        _State.ENDED: ShortJobReaction(becomes=_State.SUCCEEDED),
        _State.WOKEN: ShortJobReaction(becomes=_State.WOKEN_TOO_LATE),
        _OTHERWISE: _IMPOSSIBLE,  # No result is being written in these.
    },
    _Event.ATTEMPT_ENDED: {
        _State.SUCCEEDED: ShortJobReaction(action=_Action.ANSWER_HANDLES),
        _State.WOKEN_TOO_LATE: ShortJobReaction(action=_Action.ANSWER_HANDLES),
        **_NEEDS_ATTEMPT,
        _OTHERWISE: ShortJobReaction(action=_Action.WAKE_ACTOR),  # An interrupted job needs another attempt.
    },
    # ---- the actor ----
    _Event.ACTOR_STARTING: {
        **dict.fromkeys(OWNS_ROW, ShortJobReaction(becomes=_State.WOKEN)),
        _OTHERWISE: _IGNORE,  # The job has given up the row already.
    },
    _Event.ACTOR_LOADED: {
        _State.SUCCEEDED: _IGNORE,
        _State.WOKEN_TOO_LATE: _IGNORE,
        **dict.fromkeys(OWNS_ROW, _IMPOSSIBLE),  # The actor has taken the row before it has loaded it.
        _OTHERWISE: ShortJobReaction(action=_Action.HAND_OVER_ATTEMPT),
    },
    _Event.CANCELLED: {
        _State.SUCCEEDED: _IGNORE,
        _State.WOKEN_TOO_LATE: _IGNORE,
        **_NEEDS_ATTEMPT,
        _OTHERWISE: ShortJobReaction(action=_Action.ABORT_ATTEMPT),  # The function must not run without its slot.
    },
    # ---- the end of the activation ----
    _Event.MOVE: {
        **_NEEDS_ATTEMPT,
        _OTHERWISE: ShortJobReaction(action=_Action.POSTPONE_MOVE),  # Only the actor can save every kind of outcome.
    },
    _Event.STOP_BEFORE_CALL: {
        **_NEEDS_ATTEMPT,
        _OTHERWISE: ShortJobReaction(action=_Action.CANCEL_ATTEMPT),  # No work is lost, so the end need not wait.
    },
    _Event.STOP_DURING_CALL: {
        **_NEEDS_ATTEMPT,
        _OTHERWISE: _IGNORE,  # The cell waits for the function or cancels it, like any side turn.
    },
    _Event.STOP_AFTER_CALL: {
        **_NEEDS_ATTEMPT,
        _State.WOKEN: ShortJobReaction(action=_Action.CANCEL_ATTEMPT),  # It waits for a join that will not come.
        _OTHERWISE: _IGNORE,  # A result may still be saved.
    },
    _Event.DEACTIVATED: {
        **dict.fromkeys(OWNS_ROW, ShortJobReaction(becomes=_State.ENDED)),
        _OTHERWISE: _IGNORE,
    },
}


def reaction_to(event: ShortJobEvent, state: ShortJobState) -> ShortJobReaction:
    """Return what an event does to a job that is in the given state."""
    by_state = _TABLE[event]
    reaction = by_state[state] if state in by_state else by_state[_OTHERWISE]
    if reaction is None:  # `_IMPOSSIBLE`
        report_impossible_event(event, state)
        return _IGNORE
    return reaction

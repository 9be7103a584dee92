"""The phases of a job's move on each of its two nodes, and the table that says what each event does in them.

The *giver* is the node on which the job has waited for a process. Its move begins when it agrees to yield the job:

    ENDING ─▶ HANDING_OVER ─▶ TAKING_BACK ─▶ OVER

The *taker* has a free process. Its move begins when it *pins* the job, so that no other node may start it:

    ANNOUNCING ─▶ REQUESTED ─▶ STARTING ─▶ ACTIVE ─▶ ENDED ─▶ RELEASED
                      └──────▶ REFUSED

Each phase of the giver also leads straight to `OVER`. Each of the taker leads to `RELEASED`, but `ACTIVE` does so only
if the node is *fenced*, which means that the cluster has declared it lost. The table keeps three rules:

* The taker starts the job at most once, and only at the giver's request while it still waits for that.
* The taker keeps its pin for as long as the job has an activation there.
* The giver starts the job again only after the taker has failed to, and has released its pin.

A pair that the table does not list is impossible. A real node ignores it, and a simulation fails.
"""

from __future__ import annotations

import enum
from typing import NamedTuple

from ..impossible_events import report_impossible_event


class MovePhase(enum.Enum):
    """Where a move stands on one of its two nodes."""

    # ---- on the giver ----
    ENDING = enum.auto()
    """The job has left the line for a process, and its activation is ending."""
    HANDING_OVER = enum.auto()
    """The job has no activation. The taker is being asked to start it."""
    TAKING_BACK = enum.auto()
    """The taker has not confirmed the start. The giver waits until the pin is gone, to start the job itself."""
    OVER = enum.auto()
    """The job has started, or is no longer this node's concern."""

    # ---- on the taker ----
    ANNOUNCING = enum.auto()
    """The job is pinned, and a process is kept for it. Not all members know the pin yet."""
    REQUESTED = enum.auto()
    """The giver is being asked for the job."""
    REFUSED = enum.auto()
    """That request has ended, and the giver has not asked for a start."""
    STARTING = enum.auto()
    """The giver has ended the job's activation, so the next one may start here."""
    ACTIVE = enum.auto()
    """The job has an activation here."""
    ENDED = enum.auto()
    """That activation has ended. The job is still pinned."""
    RELEASED = enum.auto()
    """The pin is withdrawn, so the ring decides about the job again."""


class MoveEvent(enum.Enum):
    """Something that happens to a move."""

    # ---- on the giver ----
    JOB_LEFT = enum.auto()
    """The job's activation has ended, and its replies are written."""
    GIVER_FENCED = enum.auto()
    TAKER_STARTED = enum.auto()
    TAKER_FAILED = enum.auto()
    """The taker has refused the start, or has not answered. In the second case, it may have started the job."""
    TAKER_LOST = enum.auto()
    """The taker is no longer a member."""
    PIN_GONE = enum.auto()
    """The taker has released its pin, and the job belongs to the giver again."""
    OWNER_CHANGED = enum.auto()
    """The taker has released its pin, but the job belongs to a third node, or the giver is leaving."""
    TAKEN_BACK = enum.auto()

    # ---- on the taker ----
    ANNOUNCED = enum.auto()
    """All members know the pin."""
    MEMBER_SILENT = enum.auto()
    """A member has not acknowledged the pin in time."""
    START_REQUESTED = enum.auto()
    ACTIVATED = enum.auto()
    START_FAILED = enum.auto()
    REQUEST_ENDED = enum.auto()
    """The giver has answered the request for the job, or that request has failed."""
    JOB_INACTIVE = enum.auto()
    """For a while now, the job has been over, or has waited for a retry."""
    DEACTIVATED = enum.auto()
    READY_TO_RELEASE = enum.auto()
    """The request has ended, and the taker is not erasing the job. So only an activation can still need the pin."""
    TAKER_FENCED = enum.auto()


class MoveAction(enum.Enum):
    """What the table returns for an event, and the move must then do."""

    NOTHING = enum.auto()

    # ---- on the giver ----
    ASK_TAKER_TO_START = enum.auto()
    TAKE_BACK = enum.auto()
    START_ON_GIVER = enum.auto()

    # ---- on the taker ----
    REQUEST_JOB = enum.auto()
    START_ON_TAKER = enum.auto()
    END_ACTIVATION = enum.auto()
    WAIT_FOR_TURN = enum.auto()
    """Keep the process a little longer, until the job that has just started has taken it."""
    WAIT_FOR_END = enum.auto()
    RETURN_AFTER_RELEASE = enum.auto()
    RELEASE_PIN = enum.auto()


class MoveReaction(NamedTuple):
    """One entry of the table. Without `becomes`, the move stays in its phase."""

    becomes: MovePhase | None = None
    action: MoveAction = MoveAction.NOTHING


_Phase = MovePhase
_Event = MoveEvent
_Action = MoveAction

_IGNORE = MoveReaction()
_FINISH = MoveReaction(becomes=_Phase.OVER)
_RELEASE = MoveReaction(becomes=_Phase.RELEASED, action=_Action.RELEASE_PIN)

_TABLE: dict[MoveEvent, dict[MovePhase, MoveReaction]] = {
    # ---- step 3 on the taker: the request ----
    _Event.ANNOUNCED: {
        _Phase.ANNOUNCING: MoveReaction(becomes=_Phase.REQUESTED, action=_Action.REQUEST_JOB),
        _Phase.RELEASED: _IGNORE,  # The node was fenced during the wait.
    },
    _Event.MEMBER_SILENT: {
        _Phase.ANNOUNCING: _RELEASE,  # That member could start the job a second time.
        _Phase.RELEASED: _IGNORE,
    },
    _Event.REQUEST_ENDED: {
        _Phase.REQUESTED: MoveReaction(becomes=_Phase.REFUSED),
        _Phase.STARTING: _IGNORE,  # The start is slow or has failed. It can still succeed until the release.
        _Phase.ACTIVE: MoveReaction(action=_Action.WAIT_FOR_TURN),
        _Phase.ENDED: _IGNORE,
        _Phase.RELEASED: _IGNORE,
    },
    # ---- step 4 on the giver: the handover ----
    _Event.JOB_LEFT: {
        _Phase.ENDING: MoveReaction(becomes=_Phase.HANDING_OVER, action=_Action.ASK_TAKER_TO_START),
    },
    _Event.GIVER_FENCED: {
        _Phase.ENDING: _FINISH,  # Another node may have started the job, so this one cannot vouch for anything.
    },
    _Event.TAKER_STARTED: {
        _Phase.HANDING_OVER: _FINISH,
    },
    _Event.TAKER_FAILED: {
        _Phase.HANDING_OVER: MoveReaction(becomes=_Phase.TAKING_BACK, action=_Action.TAKE_BACK),
    },
    _Event.PIN_GONE: {
        _Phase.TAKING_BACK: MoveReaction(action=_Action.START_ON_GIVER),
    },
    _Event.TAKEN_BACK: {
        _Phase.TAKING_BACK: _FINISH,
    },
    _Event.OWNER_CHANGED: {
        _Phase.TAKING_BACK: _FINISH,  # The queue's check has the new owner start the job.
    },
    _Event.TAKER_LOST: {
        _Phase.TAKING_BACK: _FINISH,  # The job may have crashed that node, which the queue's check counts.
    },
    # ---- step 4 on the taker: the start ----
    _Event.START_REQUESTED: {
        _Phase.REQUESTED: MoveReaction(becomes=_Phase.STARTING, action=_Action.START_ON_TAKER),
        # The giver's request is late, or is a copy. It is answered with a refusal.
        **dict.fromkeys((_Phase.REFUSED, _Phase.STARTING, _Phase.ACTIVE, _Phase.ENDED, _Phase.RELEASED), _IGNORE),
    },
    _Event.ACTIVATED: {
        _Phase.STARTING: MoveReaction(becomes=_Phase.ACTIVE),
    },
    _Event.START_FAILED: {
        # Perhaps only this node cannot use the store. Its activation would keep the job from all others.
        _Phase.ACTIVE: MoveReaction(action=_Action.END_ACTIVATION),
        **dict.fromkeys((_Phase.STARTING, _Phase.ENDED, _Phase.RELEASED), _IGNORE),
    },
    # ---- step 5 on the taker: the return ----
    _Event.JOB_INACTIVE: {
        _Phase.ACTIVE: MoveReaction(action=_Action.END_ACTIVATION),  # Its callers would keep it here for ever.
    },
    _Event.DEACTIVATED: {
        _Phase.ACTIVE: MoveReaction(becomes=_Phase.ENDED, action=_Action.RETURN_AFTER_RELEASE),
    },
    _Event.READY_TO_RELEASE: {
        **dict.fromkeys((_Phase.REFUSED, _Phase.STARTING, _Phase.ENDED), _RELEASE),
        _Phase.ACTIVE: MoveReaction(action=_Action.WAIT_FOR_END),  # Only the pin keeps others from starting the job.
        _Phase.RELEASED: _IGNORE,
    },
    # The members have dropped this node's pins, so there is nothing to withdraw.
    _Event.TAKER_FENCED: dict.fromkeys(
        (
            _Phase.ANNOUNCING,
            _Phase.REQUESTED,
            _Phase.REFUSED,
            _Phase.STARTING,
            _Phase.ACTIVE,
            _Phase.ENDED,
            _Phase.RELEASED,
        ),
        MoveReaction(becomes=_Phase.RELEASED),
    ),
}


class MoveRecord:
    """The base of one move on one node, which keeps its phase.

    Attributes:
        phase: Where the move stands. Only `apply` changes it.
    """

    def __init__(self, phase: MovePhase) -> None:
        self.phase = phase

    def apply(self, event: MoveEvent) -> MoveAction:
        """Change the phase as the table says for an event, and return what the caller must do."""
        reaction = _TABLE[event].get(self.phase)
        if reaction is None:
            report_impossible_event(event, self.phase)
            return MoveAction.NOTHING
        if reaction.becomes is not None:
            self.phase = reaction.becomes
        return reaction.action

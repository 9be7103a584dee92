"""The rules for a replay that has stalled. No I/O and no clock.

A replay *stalls* when all tasks of the workflow are waiting, but none waits for the outcome that comes next in the
history. Unchanged code stalls only for a moment, while it awaits something outside the workflow. Otherwise a deployment
has changed the handler, and the engine must infer how. It tries these explanations in turn:

1. *Steps were added* in front of that outcome. They are started, and their outcomes are inserted into the history.
2. *A timer has got another name*, because tasks or timers were added before it. It fires in the place of the record.
3. *The handler is on its way*, through a new `asyncio.sleep` or a wait for something outside. It gets some seconds.
4. *A timeout has changed* its delay. The new timeout fires in the place of the old one. This can happen without a
   deployment, if the delay is computed from a deadline.
5. *The step was removed.* Its outcome is skipped. Whether the run may go on without it is up to `record_guard`.

`StallRules.decide` picks one of these, and the scheduler carries it out. For a workflow with ``strict=True``,
`StrictStallRules` neither inserts nor skips, and blocks the run instead.
"""

import enum
import math
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from .stalled_replay import StalledReplay

REPLAY_TIMEOUT = 5.0
"""Seconds that a replay waits for a task which awaits something outside the workflow, such as a thread."""

STALL_MAX = 30.0
"""Seconds for which inserted steps, and sleeps without a record, may keep the recorded outcomes waiting."""


class StallState(enum.Enum):
    """What a stalled replay does next."""

    HARMLESS = "harmless"
    """Nothing: no step, outcome or timer is kept waiting, so the handler may take as long as it likes."""
    INSERTING_OWN_STEPS = "inserting own steps"
    """Start the new steps of the task that the missing outcome belongs to."""
    INSERTING_ALL_STEPS = "inserting all steps"
    """Start the new steps of all tasks."""
    AWAITING_INSERTED_STEPS = "awaiting inserted steps"
    """Wait for inserted steps to end, since their tasks may then reach the missing outcome."""
    AWAITING_NEW_SLEEP = "awaiting new sleep"
    """Wait for an `asyncio.sleep` of which the history knows nothing."""
    AWAITING_OUTSIDE = "awaiting outside"
    """Wait for a task that awaits something outside the workflow."""
    FIRING_MATCHING_TIMER = "firing matching timer"
    """The missing outcome is a timer that has fired. Fire the one that has its kind and delay under another name."""
    FIRING_CHANGED_TIMEOUT = "firing changed timeout"
    """The missing outcome is a timeout that has fired. Fire the one that the code has set in its place."""
    SKIPPING = "skipping"
    """Give up on the missing outcome, and continue with the next one."""
    BLOCKED = "blocked"
    """Stop the run, until code is deployed that matches its history."""


class StallDecision(NamedTuple):
    """The answer of `StallRules.decide`.

    Attributes:
        state: What to do.
        until: For a wait with a time limit, the monotonic time at which to decide again.
    """

    state: StallState
    until: float | None = None


class StallRules:
    """Decides about the stalls of one execution, and remembers how long they have lasted."""

    __slots__ = ("_first_stalled_at", "_has_given_up_waiting", "_stalled_at")

    def __init__(self) -> None:
        self._stalled_at = math.inf
        """When the present stall began. Infinite while the replay is not stalled."""
        self._first_stalled_at = math.inf
        """When the first stall of this execution began."""
        self._has_given_up_waiting = False

    def end_stall(self) -> None:
        """Record that the replay has moved on, so that the next stall gets its full time again."""
        self._stalled_at = math.inf

    def is_overdue(self, now: float) -> bool:
        """Return whether the present stall has lasted for more than `STALL_MAX`."""
        return now > self._stalled_at + STALL_MAX

    def decide(self, situation: StalledReplay, now: float) -> StallDecision:
        """Return what a replay that is stalled at the monotonic time `now` does next."""
        self._stalled_at = min(self._stalled_at, now)
        self._first_stalled_at = min(self._first_stalled_at, now)

        inserting = self._choose_insertion(situation, now)
        if inserting is not None:
            return StallDecision(inserting)

        # An inserted step that executes may still lead to the very timer that the record means.
        if not situation.runs_inserted_step and situation.has_matching_timer:
            self.end_stall()
            return StallDecision(StallState.FIRING_MATCHING_TIMER)

        if not situation.keeps_anything_waiting:
            if not situation.has_inserted_steps:
                self.end_stall()
            return StallDecision(StallState.HARMLESS)

        waiting, seconds = self._choose_wait(situation)
        deadline = self._stalled_at + seconds
        if now < deadline:
            return StallDecision(waiting, until=deadline)
        if situation.runs_inserted_step:
            # A step that executes will end, so it has no time limit. Only one that waits may do so for days.
            return StallDecision(StallState.AWAITING_INSERTED_STEPS)

        if not situation.has_inserted_steps:
            if situation.has_changed_timeout:
                self.end_stall()
                return StallDecision(StallState.FIRING_CHANGED_TIMEOUT)
            if now > self._stalled_at + REPLAY_TIMEOUT:
                # Waiting was in vain. If many steps were removed, it must not be repeated for each of them.
                self._has_given_up_waiting = True
        return StallDecision(StallState.SKIPPING)

    def _choose_insertion(self, situation: StalledReplay, now: float) -> StallState | None:
        """Return which new steps are to start ahead of the missing outcome, or None if none are."""
        if not situation.has_new_steps or now >= self._stalled_at + STALL_MAX:
            return None
        if not _may_be_in_the_past(situation):
            return None
        if now >= self._first_stalled_at + STALL_MAX:
            # The careful rules below insert steps for one task at a time, which is too slow for very many tasks.
            return StallState.INSERTING_ALL_STEPS

        # The own task goes first. A new step of another task may merely follow a step that was removed. It then lies
        # in the run's future, and if it ran now, it could win a race that it has lost.
        if situation.own_task_runs_inserted_step:
            return None
        if situation.own_task_has_new_step:
            return StallState.INSERTING_OWN_STEPS
        if situation.own_task_has_moved_on:
            return None  # so the missing step was removed, and no other task is in its way
        if situation.was_abandoned:
            return None  # its task may have been cancelled one step sooner this time, and will never reach it
        return StallState.INSERTING_ALL_STEPS

    def _choose_wait(self, situation: StalledReplay) -> tuple[StallState, float]:
        """Return what the replay would wait for, and for how many seconds from the beginning of the stall."""
        if situation.has_inserted_steps:
            return StallState.AWAITING_INSERTED_STEPS, STALL_MAX
        if not self._has_given_up_waiting:
            if situation.has_new_sleep:
                return StallState.AWAITING_NEW_SLEEP, STALL_MAX
            if situation.has_outside_wait:
                return StallState.AWAITING_OUTSIDE, REPLAY_TIMEOUT
        return StallState.SKIPPING, 0.0


class StrictStallRules(StallRules):
    """The rules for ``strict=True``: a replay matches its history, or the run is blocked before any step starts."""

    __slots__ = ()

    def decide(self, situation: StalledReplay, now: float) -> StallDecision:
        """Return what a replay that is stalled at the monotonic time `now` does next."""
        self._stalled_at = min(self._stalled_at, now)
        if situation.has_matching_timer:
            self.end_stall()
            return StallDecision(StallState.FIRING_MATCHING_TIMER)

        # Unchanged code must never be blocked, so it gets more time here than by default, and for each stall anew.
        if situation.has_new_sleep or situation.has_outside_wait:
            deadline = self._stalled_at + STALL_MAX + situation.seconds_needed
            if now < deadline:
                state = StallState.AWAITING_NEW_SLEEP if situation.has_new_sleep else StallState.AWAITING_OUTSIDE
                return StallDecision(state, until=deadline)

        if situation.has_changed_timeout:
            self.end_stall()
            return StallDecision(StallState.FIRING_CHANGED_TIMEOUT)
        return StallDecision(StallState.SKIPPING if situation.is_known_gap else StallState.BLOCKED)


def _may_be_in_the_past(situation: StalledReplay) -> bool:
    """Return whether the new steps may lie before the missing outcome.

    They do not if the missing step was removed and they are simply the next ones. That is assumed if the history ends
    with it. Before a cancellation more proof is needed, because the next step of a cancelled run must not start.
    """
    if situation.has_unreached_later_step:
        return True
    return situation.has_later_step and not situation.has_later_cancellation

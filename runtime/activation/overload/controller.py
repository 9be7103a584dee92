"""`OverloadController`: decides whether a node times, queues and paces its turns. No I/O and no clock.

Each of these measures costs more than the one before it, so each needs more evidence:

* *Timing* the turns only takes CPU time. One delay of the event loop is enough.
* *Queueing* them makes actors wait, so that the loop can read its sockets. It needs a long iteration of turns.
* *Pacing* them leaves the loop idle for what they will compute after an await. That makes some calls fail which a loop
  that has only fallen behind would still answer. So it needs an excess of work; see `demand`. Only bulk work,
  which has time to spare, is paced whenever it queues; see `patience`.

A node is *alert* once a call has failed, or it has had to pace. Before that, an excess must rest on enough measured
turns. The node cannot always wait for a failure: at twice the capacity, seconds of work have started by then.

Only decisions that outlast a round are states. Whether a round hurries or catches up is derived for each round.
"""

import enum
import math
from collections.abc import Callable
from typing import Final

from ...flow.overload import CALM_SECONDS
from .demand import LoopDemand


class LoadState(enum.Enum):
    """What a node does about the load on its event loop."""

    CALM = enum.auto()
    """The loop keeps up, and nothing is measured."""
    TIMING = enum.auto()
    """The loop has been slow. Turns still start at once."""
    TIMING_ALERT = enum.auto()
    """The same, but the first excess of work starts the pacing."""
    PACING = enum.auto()
    """Actors queue only so that they can be paced. The queue ends with the excess."""
    QUEUEING = enum.auto()
    """An iteration was too long, so actors queue for the loop."""
    QUEUEING_ALERT = enum.auto()
    """The same, but the first excess of work starts the pacing."""
    QUEUEING_PACED = enum.auto()
    """Actors queue for both reasons. The queue outlasts the excess."""


class LoadEvent(enum.Enum):
    """What a node has observed."""

    SLOW_LOOP = enum.auto()
    """A timer has fired late."""
    LONG_ITERATION = enum.auto()
    """Turns have held the loop for too long in one iteration."""
    FAILED_CALL = enum.auto()
    """A call was rejected, or has missed its deadline."""
    EXCESS = enum.auto()
    """There is more work than the loop can do."""
    EXCESS_GONE = enum.auto()
    """The queue is empty, and the loop has had time for all the work."""
    SHORT_QUEUE = enum.auto()
    """The queue has been short for `CALM_SECONDS`."""
    QUICK_LOOP = enum.auto()
    """No timer has been late for as long."""


TRANSITIONS: Final[dict[LoadState, dict[LoadEvent, LoadState]]] = {
    LoadState.CALM: {
        LoadEvent.SLOW_LOOP: LoadState.TIMING,
        LoadEvent.LONG_ITERATION: LoadState.QUEUEING,
    },
    LoadState.TIMING: {
        LoadEvent.LONG_ITERATION: LoadState.QUEUEING,
        LoadEvent.FAILED_CALL: LoadState.TIMING_ALERT,
        LoadEvent.EXCESS: LoadState.PACING,
        LoadEvent.QUICK_LOOP: LoadState.CALM,
    },
    LoadState.TIMING_ALERT: {
        LoadEvent.LONG_ITERATION: LoadState.QUEUEING_ALERT,
        LoadEvent.EXCESS: LoadState.PACING,
        LoadEvent.QUICK_LOOP: LoadState.CALM,
    },
    LoadState.PACING: {
        LoadEvent.EXCESS_GONE: LoadState.TIMING_ALERT,
        LoadEvent.SHORT_QUEUE: LoadState.TIMING_ALERT,
    },
    LoadState.QUEUEING: {
        LoadEvent.FAILED_CALL: LoadState.QUEUEING_ALERT,
        LoadEvent.EXCESS: LoadState.QUEUEING_PACED,
        LoadEvent.SHORT_QUEUE: LoadState.TIMING,
    },
    LoadState.QUEUEING_ALERT: {
        LoadEvent.EXCESS: LoadState.QUEUEING_PACED,
        LoadEvent.SHORT_QUEUE: LoadState.TIMING_ALERT,
    },
    LoadState.QUEUEING_PACED: {
        LoadEvent.EXCESS_GONE: LoadState.QUEUEING_ALERT,
        LoadEvent.SHORT_QUEUE: LoadState.TIMING_ALERT,
    },
}
"""The next state for each event. An event that is not listed leaves the state as it is."""


class OverloadController:
    """The only owner of a node's `LoadState`. `now` is in monotonic seconds.

    Attributes:
        demand: The balance of work and time. It is replaced each time that the node ceases to be calm.
        last_slow_at: When a timer last fired late.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        """`on_change` is called after each transition."""
        self.demand = LoopDemand(0.0)
        self.last_slow_at = -math.inf
        self._state = LoadState.CALM
        self._last_long_at = -math.inf
        """When the queue began, or was last long."""
        self._on_change = on_change

    @property
    def state(self) -> LoadState:
        """The present state."""
        return self._state

    @property
    def is_timing(self) -> bool:
        """Whether turns are timed."""
        return self._state is not LoadState.CALM

    @property
    def is_queueing(self) -> bool:
        """Whether actors wait in the turn queue."""
        return self._state not in (LoadState.CALM, LoadState.TIMING, LoadState.TIMING_ALERT)

    @property
    def is_pacing(self) -> bool:
        """Whether a turn delays the next for what it will compute after an await."""
        return self._state in (LoadState.PACING, LoadState.QUEUEING_PACED)

    @property
    def is_alert(self) -> bool:
        """Whether there has been evidence, since the node was last calm, that calls fail without pacing."""
        return self._state not in (LoadState.CALM, LoadState.TIMING, LoadState.QUEUEING)

    def on_slow_loop(self, now: float, *, since: float) -> None:
        """Record a late timer. If the node was calm, the time from `since` on counts against the coming work."""
        self._apply(LoadEvent.SLOW_LOOP, since)
        self.last_slow_at = now

    def on_long_iteration(self, now: float) -> None:
        """Record that turns have held the loop for too long."""
        self._apply(LoadEvent.LONG_ITERATION, now)

    def on_failed_call(self, now: float) -> None:
        """Record that a call was rejected or has missed its deadline."""
        self._apply(LoadEvent.FAILED_CALL, now)

    def on_work(
        self, seconds: float, now: float, turn_share: float, uncertainty: float = 0.0, *, is_measured: bool = True
    ) -> None:
        """Count work for the loop, and begin to pace if there is too much.

        Args:
            seconds: The work. It is negative if it corrects an estimate that was too high.
            now: The present time.
            turn_share: The fraction of the loop's time that paced turns get. Until turns are paced, the loop's other
                work is to be counted in `seconds` instead.
            uncertainty: The seconds by which the estimates may be too high. They are tolerated in addition.
            is_measured: Whether enough turns have ended. One expensive turn among the first few inflates an estimate.
        """
        self.demand.add(seconds, now, turn_share if self.is_pacing else 1.0, uncertainty)
        if self.demand.is_excessive and (is_measured or self.is_alert):
            self._apply(LoadEvent.EXCESS, now)

    def on_flood(self, now: float) -> None:
        """Begin to pace at once, because much work is coming that has not been counted."""
        self.on_work(math.inf, now, turn_share=1.0)

    def on_long_queue(self, now: float) -> None:
        """Record that the overload continues."""
        self._last_long_at = now

    def on_empty_queue(self, now: float) -> None:
        """End the pacing if the excess is gone. That says nothing while calls wait, since they are not yet counted."""
        if self.demand.has_reserve:
            self._apply(LoadEvent.EXCESS_GONE, now)

    def review(self, now: float, *, is_queue_short: bool) -> None:
        """End the queueing, and then the timing, once the loop has kept up for `CALM_SECONDS`."""
        if now < self._last_long_at + CALM_SECONDS:
            return
        if is_queue_short:
            self._apply(LoadEvent.SHORT_QUEUE, now)
        if now >= self.last_slow_at + CALM_SECONDS:
            self._apply(LoadEvent.QUICK_LOOP, now)

    def _apply(self, event: LoadEvent, now: float) -> None:
        following = TRANSITIONS[self._state].get(event)
        if following is None:
            return
        if not self.is_timing:
            self.demand = LoopDemand(now)
        was_queueing = self.is_queueing
        self._state = following
        if self.is_queueing and not was_queueing:
            self._last_long_at = now
        self._on_change()

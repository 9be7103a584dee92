"""The order in which waiting actors get an overloaded event loop. No I/O and no clock.

In a single line, a call with a timeout of 1 s would wait behind bulk calls that have 30 s, and be rejected because of
them. So calls with similar timeouts share a *lane*, which is served in order and measures its own pace. Work without a
deadline does not say how urgent it is, and has a lane for each handler.

Lanes share the loop by time, so that none starves. The most urgent of those that have work gets half, and the others
divide the rest. A lane that needs less than its share is served almost at once.

Rejected: strict priority for urgent calls, which starves stored work.

References:
    P. Goyal, H. M. Vin, H. Cheng, "Start-time Fair Queueing", SIGCOMM 1996.
"""

import math
from collections import OrderedDict
from collections.abc import Hashable
from itertools import chain, islice
from typing import Final

from ...flow.overload import Line
from .rounds import ROUND_SECONDS

TIMEOUT_RATIO_MAX: Final = 3.5
"""The longest timeout in a lane is at most this many times the shortest."""

SLICE: Final = "slice"
"""`Line` keeps its measurements by handler. All slices of a lane are measured together, under this name."""


class TurnLane[T]:
    """The actors that wait with similarly urgent work. `now` is in monotonic seconds.

    Attributes:
        waiting: The actors, in order.
        handlers: Those whose work has been assigned to it.
        shortest, longest: The range of its calls' timeouts. Both are infinite for work without a deadline.
        used: The seconds that it has had of the loop, weighted by its share.
        line: Measures its pace, and decides which calls would be late.
        measured_slices: On how many slices that pace rests.
        arriving: The idle actors that have just got an ask, and join it in the next iteration.
        newest_deadline, newest_timeout: Those of the newest ask.
        pinned: The deadlines of the admitted calls that must stay in it, in order of arrival; see `TurnLanes.admit`.
    """

    def __init__(self, timeout: float, now: float) -> None:
        self.waiting: OrderedDict[T, None] = OrderedDict()
        self.handlers: set[Hashable] = set()
        self.shortest = timeout
        self.longest = timeout
        self.used = 0.0
        self.line = Line(now)
        self.measured_slices = 0
        self.arriving = 0
        self.newest_deadline = 0.0
        self.newest_timeout = math.inf
        self.pinned: OrderedDict[float, None] = OrderedDict()
        self._was_busy = False
        """Whether others were waiting when the last slice began, so that the time since was spent on that slice."""

    def fits(self, timeout: float) -> bool:
        """Return whether a timeout is similar to all those in this lane."""
        return self.longest / TIMEOUT_RATIO_MAX <= timeout <= self.shortest * TIMEOUT_RATIO_MAX

    def pin(self, deadline: float, now: float) -> None:
        """Remember that the call with this deadline belongs here, and forget the oldest calls if they have expired."""
        while self.pinned and next(iter(self.pinned)) < now:
            self.pinned.popitem(last=False)
        self.pinned[deadline] = None

    def begin_slice(self, now: float) -> None:
        """Record that an actor has left the lane to run. That ends the measurement of the previous slice."""
        if self._was_busy:
            self.line.served(SLICE, now)
            self.measured_slices += 1
        self.line.advance(now, was_busy=False)
        self._was_busy = bool(self.waiting)

    def remove(self, actor: T, *, will_run: bool) -> None:
        """Take an actor out. If it `will_run`, `begin_slice` follows."""
        del self.waiting[actor]
        if not will_run and not self.waiting:
            self._was_busy = False


class TurnLanes[T]:
    """The lanes of one node.

    Attributes:
        lanes: All that have been used in this overload, the most urgent first.
    """

    def __init__(self) -> None:
        self.lanes: list[TurnLane[T]] = []
        self._lane_of: dict[T, TurnLane[T]] = {}
        self._least_used = 0.0
        """What the first lane of the latest round had used. An idle lane cannot save up time by staying below it."""

    @property
    def is_refusing(self) -> bool:
        """Whether any lane has refused a call."""
        return any(lane.line.is_refusing for lane in self.lanes)

    def forget_idle_lanes(self) -> None:
        """Drop the measurements of an earlier overload."""
        self.lanes = [lane for lane in self.lanes if lane.waiting]

    def for_new_call(self, handler: Hashable, timeout: float, now: float) -> TurnLane[T]:
        """Return the lane for work that has just arrived, and so has its whole timeout left."""
        timeout = max(timeout, ROUND_SECONDS)  # Calls that are about to expire need not be told apart.
        for lane in reversed(self.lanes):
            if lane.fits(timeout) and (timeout < math.inf or handler in lane.handlers):
                break
        else:
            lane = TurnLane[T](timeout, now)
            self.lanes.append(lane)
            self.lanes.sort(key=lambda one: one.longest)
        lane.handlers.add(handler)
        lane.shortest = min(lane.shortest, timeout)
        lane.longest = max(lane.longest, timeout)
        return lane

    def for_older_call(self, handler: Hashable, seconds_left: float, now: float) -> TurnLane[T]:
        """Return the lane for work that may have waited already, of which only the deadline is known.

        It keeps to the lanes of its handler, because bulk calls must not become urgent by growing old.
        """
        known = [lane for lane in self.lanes if handler in lane.handlers]
        fitting = (lane for lane in reversed(known) if lane.fits(seconds_left))
        more_patient = (lane for lane in known if seconds_left < lane.longest < math.inf)
        return next(chain(fitting, more_patient), None) or self.for_new_call(handler, seconds_left, now)

    def admit(self, lane: TurnLane[T], deadline: float, now: float) -> None:
        """Record that a lane has admitted a call, and pin the call to it if a more urgent lane fits too.

        Such a call may soon have too little time left for its own lane. If it then moved to the other, a flood would be
        admitted by the length of a lane that stays empty, and nothing would be rejected.
        """
        if any(other.longest < lane.longest and other.fits(deadline - now) for other in self.lanes):
            lane.pin(deadline, now)

    def for_waiting_call(self, handler: Hashable, deadline: float, now: float) -> TurnLane[T]:
        """Return the lane for a message in a mailbox: the one to which it is pinned, or else by its time left."""
        for lane in self.lanes:
            if deadline in lane.pinned:
                return lane
        return self.for_older_call(handler, deadline - now, now)

    def lane_of(self, actor: T) -> TurnLane[T]:
        """Return the lane of an actor that is waiting."""
        return self._lane_of[actor]

    def join(self, actor: T, lane: TurnLane[T]) -> None:
        """Put an actor that is not waiting at the end of a lane."""
        lane.used = max(lane.used, self._least_used)
        lane.arriving = 0
        lane.waiting[actor] = None
        self._lane_of[actor] = lane

    def leave(self, actor: T, *, will_run: bool = False) -> None:
        """Take an actor out of its lane."""
        self._lane_of.pop(actor).remove(actor, will_run=will_run)

    def promote(self, actor: T, lane: TurnLane[T]) -> None:
        """If an actor is waiting, move it to the lane of a new message if that is more urgent, or far shorter."""
        present = self._lane_of.get(actor)
        # It loses its place. Between two lanes of about the same length, a busy actor would move for ever.
        if present is not None and (lane.longest, 2 * len(lane.waiting)) < (present.longest, len(present.waiting)):
            self.leave(actor)
            self.join(actor, lane)

    def next_actors(self, count: int) -> list[T]:
        """Return up to `count` actors for the next round, beginning with the lane that has had the least time."""
        for lane in self.lanes:
            lane.arriving = 0  # Those that must first be started or loaded may take long.
        busy = sorted((lane for lane in self.lanes if lane.waiting), key=lambda lane: lane.used)
        self._least_used = min((lane.used for lane in busy), default=self._least_used)
        return list(islice(chain.from_iterable(lane.waiting for lane in busy), count))

    def charge(self, lane: TurnLane[T], seconds: float) -> None:
        """Count the time of a slice against its lane's share."""
        others = [other for other in self.lanes if other.waiting and other is not lane]
        # The less urgent lanes together get as much as the most urgent one.
        is_less_urgent = bool(others) and others[0].longest < lane.longest
        lane.used += seconds * (len(others) if is_less_urgent else 1)

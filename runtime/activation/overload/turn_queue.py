"""Load shedding for a node with more busy actors than its event loop can serve.

All actors with a message take a turn in one iteration of the loop. If those turns are many and long, the loop reads its
sockets so seldom that requests grow old before they reach a mailbox, and no mailbox looks long.

So once an iteration has used up a part of a call's time, the node is *overloaded*. Actors then wait here in order for
each time slice of turns, and only a few are released in each *round*; see `rounds`. A call that would not get through
this queue in time is refused. `Line`, from `flow.overload`, measures the slices and decides that.

A call from a running turn, which has a `chain`, skips the queue, because its caller has already waited in it.

Of `Line`'s methods, `admits` says whether a new call would get through in time, and `starts` whether the first has
enough time left. `wait` estimates the seconds for a number of slices, and `served` and `advance` record the time that
passes. `early` marks a refusal with the time that its call had left, so that a retry does not lose it.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from contextvars import Context
from typing import TYPE_CHECKING, Final

from ringcast.clock import monotonic

from ...flow.overload import CALM, FULL, Line
from ...flow.refusals import early
from ..messages.call_errors import node_is_overloaded
from ..messages.envelope import Envelope
from ..tasks.runner import WHOLE_SLICES, RunnerPool
from .backlog import drop_head
from .rounds import ROUND, RoundPacing

if TYPE_CHECKING:
    from ..cell import Cell

LONG_ITERATION: Final = 0.05
"""The node is overloaded when one iteration has lasted this fraction of the time that a call has left."""

SLICES_FOR_ESTIMATE: Final = 10
"""Measured slices after which an estimate that calls will be late counts like a missed deadline."""

_SLICE: Final = "slice"
"""`Line` keeps its measurements by handler. Here all slices are measured together, under this name."""


class TurnQueue:
    """The actors of one node that wait for the event loop.

    Attributes:
        line: The measurements while the node is overloaded; None while the loop keeps up.
    """

    def __init__(self, runners: RunnerPool) -> None:
        self.line: Line | None = None
        self._runners = runners
        self._waiting: OrderedDict[Cell, asyncio.Future[None]] = OrderedDict()
        self._iteration_began: float | None = None
        """When the first busy actor of this loop iteration asked to run."""
        self._last_long_at = 0.0
        """When the queue last held more than one round of work."""
        self._newest_deadline = 0.0
        """The deadline of the newest call."""
        self._is_round_scheduled = False
        self._pacing = RoundPacing()
        self._turns_began = 0.0
        """When the first actor of the current round was about to run."""
        self._was_busy = False
        """Whether others were waiting when the last slice began, so that the time since was spent on that slice."""
        self._measured_slices = 0

    # ---- noticing overload -----------------------------------------------------------------------

    def holds(self, cell: Cell) -> bool:
        """Return whether a cell must call `wait` before its next slice of turns."""
        if self.line is None and len(self._runners.tasks) - len(self._runners.parked) <= WHOLE_SLICES:
            return False  # only a few actors are busy
        queue = cell.queue
        return queue is not None and len(queue) > 0 and self.must_queue(queue[0], monotonic())

    def must_queue(self, envelope: Envelope, now: float) -> bool:
        """Return whether a message must wait here. Declare overload if this iteration has taken too long for it."""
        if self.line is None:
            if self._iteration_began is None:
                self._iteration_began = now
                self._runners.loop.call_soon(self._end_iteration, context=Context())
            if 0 < LONG_ITERATION * (envelope.deadline - now) < now - self._iteration_began:
                self.line = Line(now)
                self._last_long_at = now
                self._measured_slices = 0
        return self.line is not None and not envelope.chain

    def _end_iteration(self) -> None:
        self._iteration_began = None

    def missed(self, cell: Cell) -> None:
        """Record that a call has missed its deadline in a cell's mailbox. It counts if the cell was waiting here."""
        if self.line is not None and cell in self._waiting:
            self.line.missed(monotonic())

    # ---- refusing calls --------------------------------------------------------------------------

    def refuse_if_late(self, cell: Cell, envelope: Envelope) -> bool:
        """Fail an arriving ask if it would not get through this queue in time. Return whether it was failed."""
        line = self.line
        sink = envelope.sink
        now = monotonic()
        if line is None or sink is None or envelope.chain or envelope.deadline == math.inf or envelope.message.streams:
            return False
        self._newest_deadline = envelope.deadline
        seconds_left = envelope.deadline - now
        ahead = len(self._waiting)

        # A line refuses nothing before a call has missed its deadline. But by the first real miss, all calls in this
        # queue would be as late, so a well-founded estimate counts as one: that the wait exceeds the fraction `FULL`
        # of the call's time.
        has_estimate = self._measured_slices >= SLICES_FOR_ESTIMATE
        if not line.is_refusing and has_estimate and line.wait(ahead) > FULL * seconds_left:
            line.missed(now)
        if line.admits(ahead, seconds_left, now):
            return False
        sink.fail(envelope.number, early(node_is_overloaded(cell, envelope.message, ahead), seconds_left))
        return True

    def _drop_late_asks(self, cell: Cell, line: Line, now: float) -> None:
        """Fail the asks at the head of a cell's mailbox that have too little time left for their turns."""
        while cell.queue:
            head = cell.queue[0]
            if head.sink is None or now >= head.deadline:
                return  # nobody waits for a tell, and the cell itself lets a call expire
            behind = len(self._waiting)
            if line.starts(_SLICE, head.deadline - now, behind, self._newest_deadline - now, now):
                return
            drop_head(cell, now, node_is_overloaded(cell, head.message, behind))

    # ---- taking turns ----------------------------------------------------------------------------

    async def wait(self, cell: Cell) -> None:
        """Wait until a cell may run its next slice of turns, and fail its next asks if they would now be late."""
        released = self._runners.loop.create_future()
        self._waiting[cell] = released
        if not self._is_round_scheduled:
            self._is_round_scheduled = True
            self._runners.loop.call_soon(self._run_round, context=Context())
        try:
            await released
        finally:
            self._waiting.pop(cell, None)

        line = self.line
        now = monotonic()
        if line is None:
            return
        self._drop_late_asks(cell, line, now)
        if cell.queue:  # a slice begins now, which ends the measurement of the previous one
            if self._was_busy:
                line.served(_SLICE, now)
                self._measured_slices += 1
            line.advance(now, was_busy=False)
            self._was_busy = bool(self._waiting)

    def _run_round(self) -> None:
        """Release as many actors as fit into one round. End the overload if the queue has long been short."""
        line = self.line
        now = monotonic()
        count = len(self._waiting)
        if line is not None:
            if line.wait(count) > ROUND:
                self._last_long_at = now
            count = min(count, self._pacing.round_size(line.wait(1)))
            # The overload ends once the queue has been short for `CALM` seconds, and this round empties it.
            if now >= self._last_long_at + CALM and count == len(self._waiting):
                self.line = None
                self._was_busy = False
        # The released actors run in the next iteration, between these two callbacks.
        self._runners.loop.call_soon(self._before_turns, context=Context())
        for _ in range(count):
            _, released = self._waiting.popitem(last=False)
            if not released.done():
                released.set_result(None)
        self._runners.loop.call_soon(self._after_turns, now, count, context=Context())

    def _before_turns(self) -> None:
        self._turns_began = monotonic()

    def _after_turns(self, released_at: float, actors: int) -> None:
        now = monotonic()
        self._pacing.round_ended(actors, now - self._turns_began, now - released_at)
        self._go_on(now)

    def _after_paused_iteration(self, began: float) -> None:
        now = monotonic()
        self._pacing.paused(now - began)
        self._go_on(now)

    def _go_on(self, now: float) -> None:
        """Leave the next iteration to I/O during a pause, and otherwise start the next round if any actor waits."""
        if self._pacing.is_pausing:
            self._runners.loop.call_soon(self._after_paused_iteration, now, context=Context())
        elif self._waiting:
            self._run_round()
        else:
            self._is_round_scheduled = False

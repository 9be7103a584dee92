"""The event loop as a line under the rule of `flow.overload`, for a node with more busy actors than it can serve.

All actors with a message take a turn in one iteration of the loop. If those turns are many and long, the loop reads its
sockets so seldom that requests grow old before they are calls, and no mailbox looks long. So once an iteration has used
a part of a call's time, actors wait here in order, and only a few go on in each iteration. A call that would not get
through the line in time is refused.

A call from a running turn passes the line, because its caller has had its place in it.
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
from ..messages.call_errors import node_is_crowded
from ..messages.envelope import Envelope
from ..tasks.runner import WHOLE_SLICES, RunnerPool
from .backlog import drop_head

if TYPE_CHECKING:
    from ..cell import Cell

LONG: Final = 0.05
"""The line begins when one iteration has lasted this fraction of the time that a call has left."""

ROUND: Final = 0.02
"""Seconds of turns in each iteration while there is a line. At least one actor goes on."""

AT_ONCE_MAX: Final = 32
"""The most actors that go on in one iteration, in case their turns are longer than the last ones."""

MEASURED: Final = 10
"""Slices of turns after which the line's estimate counts like a missed deadline."""

REST: Final = 8
"""Iterations without turns after a long round. A request takes several to get from its socket to an actor."""

_SLICE: Final = "slice"


class TurnQueue:
    """The actors of one node that wait for the event loop.

    Attributes:
        line: The measurements; None while the loop keeps up.
    """

    def __init__(self, runners: RunnerPool) -> None:
        """Start without a line."""
        self.line: Line | None = None
        self._runners = runners
        self._waiting: OrderedDict[Cell, asyncio.Future[None]] = OrderedDict()
        self._began: float | None = None
        """When the first busy actor of this iteration went on."""
        self._crowded_at = self._latest = 0.0
        """When the line was last longer than a round, and the deadline of the newest call."""
        self._is_due = self._was_busy = False
        self._turns = 0
        """How many slices of turns the line has measured."""

    def holds(self, cell: Cell) -> bool:
        """Return whether a cell must wait in the line before its next slice of turns."""
        if self.line is None and len(self._runners.tasks) - len(self._runners.parked) <= WHOLE_SLICES:
            return False
        queue = cell.queue
        return queue is not None and len(queue) > 0 and self.must_queue(queue[0], monotonic())

    def must_queue(self, envelope: Envelope, now: float) -> bool:
        """Return whether there is a line for a message, and begin one if this iteration has taken too long for it."""
        if self.line is None:
            if self._began is None:
                self._began = now
                self._runners.loop.call_soon(self._end_iteration, context=Context())
            if 0 < LONG * (envelope.deadline - now) < now - self._began:
                self.line, self._crowded_at, self._turns = Line(now), now, 0
        return self.line is not None and not envelope.chain

    def _end_iteration(self) -> None:
        self._began = None

    def turns_away(self, cell: Cell, envelope: Envelope) -> bool:
        """Fail an ask that arrives now, if it would be late; return whether it was."""
        line, sink, now = self.line, envelope.sink, monotonic()
        if line is None or sink is None or envelope.chain or envelope.deadline == math.inf or envelope.message.streams:
            return False
        self._latest, left = envelope.deadline, envelope.deadline - now
        if not line.is_refusing and self._turns >= MEASURED and line.wait(len(self._waiting)) > FULL * left:
            line.missed(now)  # by the first real miss, all calls in the line would be as late
        if line.admits(len(self._waiting), left, now):
            return False
        sink.fail(envelope.number, early(node_is_crowded(cell, envelope.message, len(self._waiting)), left))
        return True

    def missed(self, cell: Cell) -> None:
        """Note that a call has missed its deadline in a cell's mailbox."""
        if self.line is not None and cell in self._waiting:
            self.line.missed(monotonic())

    async def wait(self, cell: Cell) -> None:
        """Wait for a cell's place, and then fail its next messages if they would be late."""
        place = self._waiting[cell] = self._runners.loop.create_future()
        self._let_on_soon()
        try:
            await place
        finally:
            self._waiting.pop(cell, None)
        line, now = self.line, monotonic()
        if line is None:
            return
        while (queue := cell.queue) and queue[0].sink is not None and now < queue[0].deadline:
            if line.starts(_SLICE, queue[0].deadline - now, len(self._waiting), self._latest - now, now):
                break
            drop_head(cell, now, node_is_crowded(cell, queue[0].message, len(self._waiting)))
        if cell.queue:
            if self._was_busy:
                line.served(_SLICE, now)
                self._turns += 1
            line.advance(now, was_busy=False)
            self._was_busy = bool(self._waiting)

    def _let_on_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._runners.loop.call_soon(self._let_on, context=Context())

    def _let_on(self) -> None:
        """Let the first actors go on in the next iteration, and end a line that has long been short."""
        line, now, count = self.line, monotonic(), len(self._waiting)
        if line is not None:
            if line.wait(count) > ROUND:
                self._crowded_at = now
            count = min(count, AT_ONCE_MAX, max(int(ROUND / line.wait(1)), 1) if line.wait(1) else 1)
            if now >= self._crowded_at + CALM and count == len(self._waiting):
                self.line, self._was_busy = None, False
        for _ in range(count):
            if not (place := self._waiting.popitem(last=False)[1]).done():
                place.set_result(None)
        self._runners.loop.call_soon(self._rest, now, REST, context=Context())

    def _rest(self, began: float, iterations: int) -> None:
        """Leave the loop to others after a long round."""
        if iterations and monotonic() - began >= ROUND / 2:
            self._runners.loop.call_soon(self._rest, began, iterations - 1, context=Context())
        elif self._waiting:
            self._let_on()
        else:
            self._is_due = False

"""The line in which a node's durable actors wait to claim their rows, under the rule of `flow.overload`.

Only `AT_ONCE` claims are with the store at a time, so a burst of activations does not hold up the saves of active
actors. The others wait here, where those that nobody awaits any more can be dropped. A claim that has begun always goes
on: a caller who tries again then finds the actor loaded.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from ringcast._timing.clock import monotonic

from ...activation.messages.call_errors import not_loaded
from ...flow.overload import Line

if TYPE_CHECKING:
    from ...activation.cell import Cell

AT_ONCE: Final = 256
"""Claims that are with the store at a time: twice as many as the statements to PostgreSQL can carry."""

_CLAIM: Final = "claim"


class _Place(NamedTuple):
    decided: asyncio.Future[None]
    is_for_callers: bool
    """False if the actor must start in any case: it is spawned, or something in its row is due."""


class ClaimLine:
    """The claims of one node."""

    def __init__(self) -> None:
        self._running: dict[Cell, float] = {}
        """The claims that are with the store, and since when."""
        self._waiting: OrderedDict[Cell, _Place] = OrderedDict()
        self._line: Line | None = None
        self._latest = 0.0
        """The deadline of the newest claim that has one."""

    async def enter(self, cell: Cell) -> bool:
        """Wait until a cell may claim its row; return False if it is not to. `leave` must follow in any case."""
        now = monotonic()
        if len(self._running) < AT_ONCE:
            self._running[cell] = now
            return True
        line = self._line = self._line or Line(now)
        is_for_callers = bool(cell.queue) and cell.spawn_state is None and not cell.is_dormant
        if is_for_callers and (deadline := _deadline(cell)) < math.inf:
            self._latest = deadline
            if line.is_refusing and not self._admits(line, deadline - now, now):
                self._refuse(cell)
                return False
        place = self._waiting[cell] = _Place(cell.host.loop.create_future(), is_for_callers)
        await place.decided
        return cell in self._running

    def _admits(self, line: Line, left: float, now: float) -> bool:
        deadlines = (_deadline(cell) if place.is_for_callers else math.inf for cell, place in self._waiting.items())
        return line.admits(line.unexpired(len(self._waiting) + len(self._running), deadlines, left, now), left, now)

    def insist(self, cell: Cell) -> None:
        """Keep a cell's claim, if it waits, whatever becomes of its callers."""
        if (place := self._waiting.get(cell)) is not None:
            self._waiting[cell] = place._replace(is_for_callers=False)

    def withdraw(self, cell: Cell) -> None:
        """Take a cell's claim out of the line, if it waits."""
        if (place := self._waiting.pop(cell, None)) is not None and not place.decided.done():
            place.decided.set_result(None)

    def leave(self, cell: Cell, *, is_outage: bool = False) -> None:
        """End a cell's claim, and begin the next. In an outage all begin, so that their callers get the error too."""
        self.withdraw(cell)
        began = self._running.pop(cell, None)
        line = self._line
        now = monotonic()
        if began is None or line is None:
            return
        line.served(_CLAIM, now, now - began)
        while self._waiting and (is_outage or len(self._running) < AT_ONCE):
            head, place = next(iter(self._waiting.items()))
            self.withdraw(head)
            left = _deadline(head) - now if place.is_for_callers else math.inf
            if left <= 0:
                line.missed(now)
                head.expire_waiting()
            elif line.starts(_CLAIM, left, len(self._waiting), self._latest - now, now):
                self._running[head] = now
            else:
                self._refuse(head)
        if not self._waiting:
            self._line = None

    def _refuse(self, cell: Cell) -> None:
        cell.refuse_waiting(partial(not_loaded, cell, len(self._waiting)))


def _deadline(cell: Cell) -> float:
    """Return until when somebody waits for a cell's actor. A tell waits for good."""
    if cell.parked:
        return math.inf
    return max((math.inf if one.reply_to is None else one.deadline for one in cell.queue or ()), default=-math.inf)

"""The turns that a durable actor takes without a message, for writes that no handler has asked for.

They delete delivered messages and removed items, and save what a task or a callback has changed in the state between
turns. They wait a little, because the actor's next own write does most of that anyway.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import replace
from typing import TYPE_CHECKING

from ringcast.clock import monotonic

from ..activation.delivery import Delivery

if TYPE_CHECKING:
    from .durable_cell import DurableCell

SOON = 0.05
"""Seconds before delivered messages and removed items are deleted."""

LATER, CHECKED_BYTES_PER_SECOND = 1.0, 2 << 20
"""Seconds before the state is checked after a task's step, and the size for which that takes a second longer."""


class Upkeep:
    """Plans and runs such turns for one cell."""

    __slots__ = ("_cell", "_due", "_is_running", "_timer")

    def __init__(self, cell: DurableCell) -> None:
        """Start with nothing planned."""
        self._cell = cell
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf
        self._is_running = False

    def soon(self, seconds: float = SOON) -> None:
        """Look for work within `seconds`."""
        if (due := monotonic() + seconds) < self._due and self._cell.retiring is None:
            self.cancel()
            self._due = due
            self._timer = self._cell.host.loop.call_later(seconds, self._look, context=Context())

    def later(self) -> None:
        """Check the state for changes, rarely enough that a busy task costs little."""
        if self._timer is None:
            self.soon(LATER + len(self._cell.last_saved) / CHECKED_BYTES_PER_SECOND)

    def cancel(self) -> None:
        """Drop the plan."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due = None, math.inf

    def _look(self) -> None:
        cell = self._cell
        self.cancel()
        if cell.actor is None or cell.retiring is not None or cell.host.ended is not None:
            return
        if self._is_running or (cell.transaction is not None and not cell.has_leftovers):
            self.later()
        elif cell.has_leftovers or cell.has_stray_change():  # an empty turn would keep the actor from going idle
            self._is_running = True
            cell.host.background(self._tidy())

    async def _tidy(self) -> None:
        cell = self._cell
        error = await self.run(cell.tidy)
        self._is_running = False
        if cell.has_leftovers:
            self.soon(LATER if error is not None else 0.0 if cell.open_items().has_garbage else SOON)

    async def run(self, work: Callable[[], Awaitable[None]]) -> str | None:
        """Run `work` as a transaction, after the messages that wait. Return why it failed; the actor does not."""
        cell = self._cell
        if cell.retiring is not None or not cell.is_registered:
            return "its activation is ending"
        delivery = Delivery(cell.host.node_id, "", "", 0, lambda error: (str(error), False))
        message = replace(cell.kind.hooks["on_start"], name="ringcast:upkeep")
        cell.accept((message, (work,), None, delivery, 0, math.inf, (), None))
        failure = await delivery.ended
        return None if failure is None else failure[0]

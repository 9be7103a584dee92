"""The turns that a durable actor takes without a message, for writes that no handler has asked for.

They delete delivered messages and removed items, and save what a task or a callback has changed in the state between
turns. They wait a little, because the actor's next own write does most of that anyway.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import replace
from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import CodecError, StoreError

from ...activation.cell import UPKEEP
from ...activation.messages.delivery import DeliveryAttempt

if TYPE_CHECKING:
    from .cell import TransactionalCell

SOON = 0.05
"""Seconds before delivered messages and removed items are deleted."""

LATER, CHECKED_BYTES_PER_SECOND = 1.0, 2 << 20
"""Seconds before the state is checked after a task's step, and the size for which that takes a second longer."""

USE_A_TURN = "change the state in a handler, or inside `async with self.context.turn():`"


class MaintenanceTurns:
    """Plans and runs such turns for one cell."""

    __slots__ = ("_cell", "_due", "_is_running", "_timer", "_version")

    def __init__(self, cell: TransactionalCell) -> None:
        """Start with nothing planned."""
        self._cell = cell
        self._timer: asyncio.TimerHandle | None = None
        self._due = math.inf
        self._is_running = False
        self._version = 0
        """The row's version when the next look was planned."""

    def check_soon(self, seconds: float = SOON) -> None:
        """Look for work within `seconds`."""
        if (due := monotonic() + seconds) < self._due and not self._cell.life.is_ending:
            self.cancel()
            self._due, self._version = due, self._cell.row.version
            self._timer = self._cell.host.loop.call_later(seconds, self._look, context=Context())

    def check_later(self) -> None:
        """Check the state for changes, rarely enough that a busy task costs little."""
        if self._timer is None:
            self.check_soon(LATER + len(self._cell.state.last_saved) / CHECKED_BYTES_PER_SECOND)

    def cancel(self) -> None:
        """Drop the plan."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due = None, math.inf

    def report_loss(self, why: str) -> None:
        """Log that a change from outside any turn is not saved."""
        what = "the state was changed outside any turn, and that change is lost"
        self._cell.host.log.error(what, actor=self._cell.name, reason=why, advice=USE_A_TURN)

    async def finish(self) -> None:
        """Save what is left to save, as the last thing that an activation does."""
        cell = self._cell
        if cell.actor is None or cell.row.is_stale or cell.life.fault is not None:
            return
        if cell.life.is_fenced:
            if cell.state.has_stray_change():
                self.report_loss("its node was declared lost")
        elif cell.state.has_stray_change() or self._has_participant_garbage:
            with contextlib.suppress(StoreError, CodecError, TypeError):  # a loss is reported
                await cell.run_own_turn(self._tidy)

    @property
    def _has_garbage(self) -> bool:
        """Whether delivered messages or removed items wait to be deleted."""
        items = self._cell.items
        return (items is not None and items.has_garbage) or self._has_participant_garbage

    @property
    def _has_participant_garbage(self) -> bool:
        return any(participant.has_garbage for participant in self._cell.participants)

    def _look(self) -> None:
        cell = self._cell
        self.cancel()
        if cell.actor is None or cell.life.is_ending or cell.host.ended is not None:
            return
        if self._is_running or (cell.transaction is not None and not self._has_garbage):
            self.check_later()
        elif cell.row.version != self._version and self._has_garbage and not (cell.items and cell.items.has_garbage):
            self.check_soon()  # the actor is busy, and its own writes delete what was delivered
        elif self._has_garbage or cell.state.has_stray_change():  # an empty turn would keep the actor from going idle
            self._is_running = True
            cell.host.background(self._take_turn())

    async def _take_turn(self) -> None:
        error, items = await self.run(self._tidy), self._cell.items
        self._is_running = False
        if self._has_garbage:
            self.check_soon(LATER if error is not None else 0.0 if items and items.has_garbage else SOON)

    async def _tidy(self) -> None:
        """Delete garbage and save the state, as the work of a transaction."""
        cell = self._cell
        transaction = cell.require_transaction("maintenance")
        transaction.before = None  # a state that cannot be saved must not stay
        is_stray = cell.state.snapshot() != cell.state.last_saved
        try:
            if cell.items is not None:
                await cell.items.sweep()
            transaction.has_changed |= self._has_participant_garbage
            await transaction.save_early()
        except (StoreError, CodecError, TypeError) as error:
            if is_stray:
                self.report_loss(str(error))
            raise

    async def run(self, work: Callable[[], Awaitable[None]]) -> str | None:
        """Run `work` as a transaction, after the messages that wait. Return why it failed; the actor does not."""
        cell = self._cell
        if cell.life.is_ending or not cell.is_registered:
            return "its activation is ending"
        await (delivery := self.post(work)).ended()
        return None if delivery.failure is None else delivery.failure[0]

    def post(self, work: Callable[[], Awaitable[None]]) -> DeliveryAttempt:
        """Queue `work` like `run`, without waiting for it."""
        cell = self._cell
        delivery = DeliveryAttempt(cell.host.node_id, "", "", 0, lambda error: (str(error), False))
        cell.post(replace(cell.kind.hooks["on_start"], name=UPKEEP), (work,), sink=delivery)
        return delivery

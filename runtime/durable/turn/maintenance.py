"""`MaintenanceTurns`: the turns that a durable actor takes without a message, for writes that no handler asked for.

They do two things:

* Delete *garbage*: delivered messages of the outbox, and the items of collections that were cleared or removed.
* Save a *stray* change, which a task or a callback has made to the state between turns.

Both wait a little, because the actor's next own write does most of that anyway. Other parts of the runtime also use
`run` to change an actor's row in a turn of their own.
"""

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import replace
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import CodecError, StoreError

from ...activation.cell import UPKEEP
from ...activation.messages.delivery import DeliveryAttempt, DeliveryFailure

if TYPE_CHECKING:
    from .cell import TransactionalCell

SHORT_DELAY = 0.05
"""Seconds before garbage is deleted."""

LONG_DELAY = 1.0
"""Seconds before the state is checked for a stray change after a task has run, and before a failed turn is retried."""

CHECKED_BYTES_PER_SECOND = 2 << 20
"""A check encodes the whole state, so it is delayed by one more second for each so many bytes."""

USE_A_TURN = "change the state in a handler, or inside `async with self.context.turn():`"
"""The advice in log lines about a stray change."""


class MaintenanceTurns:
    """Schedules and runs the maintenance turns of one activation. At most one check is scheduled at a time."""

    __slots__ = ("_cell", "_check_at", "_is_running", "_timer", "_version_when_scheduled")

    def __init__(self, cell: TransactionalCell) -> None:
        self._cell = cell
        self._timer: asyncio.TimerHandle | None = None
        self._check_at = math.inf
        """The monotonic time of the scheduled check."""
        self._version_when_scheduled = 0
        """The row's version when that check was scheduled. It shows whether the actor has written since."""
        self._is_running = False

    # ---- scheduling ------------------------------------------------------------------------------

    def check_soon(self, seconds: float = SHORT_DELAY) -> None:
        """Check for garbage and stray changes within `seconds`. An earlier check that is scheduled stays."""
        cell = self._cell
        check_at = monotonic() + seconds
        if check_at < self._check_at and not cell.life.is_ending:
            self.cancel()
            self._check_at = check_at
            self._version_when_scheduled = cell.row.version
            self._timer = cell.host.loop.call_later(seconds, self._check, context=Context())

    def check_later(self) -> None:
        """Schedule a check unless there is one, so late that a busy background task causes little work."""
        if self._timer is None:
            state_bytes = len(self._cell.state.last_saved)
            self.check_soon(LONG_DELAY + state_bytes / CHECKED_BYTES_PER_SECOND)

    def cancel(self) -> None:
        """Drop the scheduled check, if there is one."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._check_at = math.inf

    def _check(self) -> None:
        """Start a maintenance turn if there is something to write, and the actor's own turns are not seeing to it."""
        cell = self._cell
        self.cancel()
        if cell.actor is None or cell.life.is_ending or cell.host.ended is not None:
            return
        has_garbage = self._has_item_garbage or self._has_participant_garbage
        has_written_since = cell.row.version != self._version_when_scheduled
        if self._is_running or (cell.transaction is not None and not has_garbage):
            self.check_later()  # A stray change cannot be told from a change of the running turn.
        elif has_written_since and has_garbage and not self._has_item_garbage:
            self.check_soon()  # The actor is busy, and its own writes delete what was delivered.
        elif has_garbage or cell.state.has_stray_change():  # An empty turn would keep the actor from going idle.
            self._is_running = True
            cell.host.background(self._run_cleanup())

    @property
    def _has_item_garbage(self) -> bool:
        """Whether removed items are still in the store. Only maintenance deletes those, a page in each turn."""
        items = self._cell.items
        return items is not None and items.has_garbage

    @property
    def _has_participant_garbage(self) -> bool:
        """Whether a participant has something, such as delivered messages, that any write would delete."""
        return any(participant.has_garbage for participant in self._cell.participants)

    # ---- cleaning up -----------------------------------------------------------------------------

    async def _run_cleanup(self) -> None:
        """Take one turn to delete garbage and save the state, and schedule the next if garbage is left."""
        error = await self.run(self._clean_up)
        self._is_running = False
        if error is not None:
            self.cancel()  # The rollback may have asked for another attempt at once.
            self.check_soon(LONG_DELAY)
        elif self._has_item_garbage:
            self.check_soon(0.0)  # the next page
        elif self._has_participant_garbage:
            self.check_soon()

    async def finish(self) -> None:
        """As the activation ends, save a stray change and the participants' garbage. Log a change that is lost.

        Removed items may be many, and are left to the next activation.
        """
        cell = self._cell
        # Nothing is saved for an actor that has failed, or whose row another activation may own.
        if cell.actor is None or cell.row.is_stale or cell.life.fault is not None:
            return
        if cell.life.is_fenced:
            if cell.state.has_stray_change():
                self.report_loss("its node was declared lost")
        elif cell.state.has_stray_change() or self._has_participant_garbage:
            with contextlib.suppress(StoreError, CodecError, TypeError):  # `_clean_up` has logged any loss.
                await cell.run_own_turn(self._clean_up)

    async def _clean_up(self) -> None:
        """Delete a page of garbage and save the state. This is the body of a transaction."""
        cell = self._cell
        transaction = cell.require_transaction("maintenance")
        has_stray_change = cell.state.snapshot() != cell.state.last_saved
        try:
            if cell.items is not None:
                await cell.items.sweep()
            transaction.has_changed |= self._has_participant_garbage
            await transaction.save_early()
        except (StoreError, CodecError, TypeError) as error:
            may_pass = isinstance(error, StoreError) and error.is_transient
            if may_pass and not cell.row.is_stale and not cell.life.is_ending:
                transaction.stray_state = cell.state.snapshot()  # The rollback keeps it, and a later turn tries again.
            else:
                transaction.stray_state = None
                if has_stray_change:
                    self.report_loss(str(error))
            raise

    def report_loss(self, reason: str) -> None:
        """Log that a change which was made to the state outside any turn will not be saved."""
        event = "the state was changed outside any turn, and that change is lost"
        self._cell.host.log.error(event, actor=self._cell.name, reason=reason, advice=USE_A_TURN)

    # ---- running any work as a turn --------------------------------------------------------------

    async def run(self, work: Callable[[], Awaitable[None]]) -> str | None:
        """Run `work` as a transaction, after the messages that are in the mailbox.

        Returns:
            None once it is saved, or else why it has failed. Its failure is not a failure of the actor.
        """
        cell = self._cell
        if cell.life.is_ending or not cell.is_registered:
            return "its activation is ending"
        delivery = self.post(work)
        await delivery.ended()
        if delivery.failure is None:
            return None
        reason, _ = delivery.failure
        return reason

    def post(self, work: Callable[[], Awaitable[None]]) -> DeliveryAttempt:
        """Put `work` into the mailbox, to be run as a transaction. Return the object that will have its outcome."""
        cell = self._cell
        # By the empty sender, the cell knows to call the envelope's argument instead of a handler.
        delivery = DeliveryAttempt(cell.host.node_id, "", "", 0, _describe_failure)
        # An envelope needs a handler, but this one is never called. The name marks the turn as maintenance.
        placeholder = replace(cell.actor_class.hooks["on_start"], name=UPKEEP)
        cell.post(placeholder, (work,), reply_to=delivery)
        return delivery


def _describe_failure(error: BaseException) -> DeliveryFailure:
    """Return the text of a maintenance turn's error, and that it does not count as a try of any message."""
    return str(error), False

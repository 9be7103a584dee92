"""Timers, with which an activation sends itself a message after a delay, periodically or by cron pattern.

In a transaction, a timer starts with the save. It stops at once when it is cancelled, and a rollback resumes it if the
actor can cancel it again: through the attribute that held it, or through the timer that was to replace it. Otherwise
the actor has let go of it, and it would tick for good.
"""

from __future__ import annotations

import asyncio
import inspect
import math
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from ....actors.context import Timer
from ....actors.messages import Message
from ....actors.method_names import own_message
from ....actors.reminders import Cron, is_far_ahead
from ....actors.signatures import why_not_bound
from ....actors.turn import current_turn
from ..messages.envelope import Envelope, key_of

if TYPE_CHECKING:
    from ..cell import Cell
    from ..interfaces import TransactionPort

CLOCK_CHECK = 60.0
"""The longest sleep of a cron timer in seconds, because the wall clock may be adjusted meanwhile."""


class CellTimer(Timer):
    """A timer of one activation, with which it ends."""

    __slots__ = (
        "_args",
        "_cause",
        "_cell",
        "_due",
        "_every",
        "_first",
        "_handle",
        "_is_cancelled",
        "_message",
        "_sent",
        "_twin",
        "_when",
    )

    def __init__(
        self, cell: Cell, first: float, every: float | Cron | None, method: Callable[..., Any], args: tuple[Any, ...]
    ) -> None:
        """Prepare a timer, which `start` starts.

        Args:
            cell: The activation.
            first: Seconds until the first tick.
            every: Seconds between ticks; None for one tick only. A `Cron` also determines the first tick.
            method: A message of the actor, bound to it.
            args: The message's arguments.

        Raises:
            TypeError: If the method is not a handler of the actor or cannot take `args`, or a delay is invalid.
        """
        message = own_message(cell.kind.actor, cell.actor, method)
        if message is None or message.streams:
            raise TypeError(f"a timer takes a message of the actor itself, such as self.flush, not {method!r}")
        if not _is_delay(first, every):
            raise TypeError(f"a timer takes seconds: at least 0 for after(), more than 0 for every(); not {first!r}")
        require_arguments(cell, message, args)
        self._cell, self._first, self._every, self._message, self._args = cell, first, every, message, args
        self._cause = cell.host.tracer and cell.host.tracer.cause_of_ticks()
        self._handle: asyncio.Handle | None = None
        self._sent: Envelope | None = None
        self._due = 0.0
        self._when = 0.0
        """The loop's time of the next wake-up. uvloop's handle has no `when()` if the delay rounds to 0 ms."""
        self._is_cancelled = False
        self._twin: CellTimer | None = None
        """The timer that this one was to replace, in a turn that was rolled back."""

    def start(self) -> None:
        """Start, unless it was cancelled meanwhile."""
        if not self._is_cancelled:
            self._due = (
                self._every.next_after(self._cell.host.wall_clock.now()) if isinstance(self._every, Cron) else 0.0
            )
            self._arm(self._first)

    def _arm(self, seconds: float) -> None:
        cell = self._cell
        self._handle = cell.host.loop.call_later(seconds, self._tick, context=Context())  # not the turn's message
        self._when = cell.host.loop.time() + seconds
        if cell.timers is None:
            cell.timers = set()
        cell.timers.add(self)
        if isinstance(self._every, Cron):
            cell.host.wall_clock.listen(self._on_step)
        else:
            self._due = self._when

    @property
    def date(self) -> float:
        """The Unix time of a cron timer's next tick; infinity for any other timer."""
        return self._due if isinstance(self._every, Cron) else math.inf

    def _on_step(self, fall: float) -> None:
        """Look at a date that was put right now, because the present sleep may outlast a match."""
        if self._handle is not None and (fall or self._due <= self._cell.host.wall_clock.earliest()):
            self._handle.cancel()
            self._arm(0.0)

    def _disarm(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
        self._handle = None
        if isinstance(self._every, Cron):
            self._cell.host.wall_clock.forget(self._on_step)
        if self._cell.timers is not None:
            self._cell.timers.discard(self)

    def _tick(self) -> None:
        cell, every = self._cell, self._every
        if every is None:
            self._disarm()
        elif isinstance(every, Cron):
            now = cell.host.wall_clock.now()
            is_due = now >= self._due
            if is_due or is_far_ahead(every.pattern, str(every.tz), self._due, cell.host.wall_clock.latest()):
                self._due = every.next_after(now)
            self._arm(min(max(self._due - now, 0.001), CLOCK_CHECK))
            if not is_due:
                return
        else:
            late = cell.host.loop.time() - self._due
            self._arm(every - (late % every if late > 0 else late))  # from the due time, or delays would add up
        if self._sent is None or not cell.holds(self._sent):  # a tick never piles up behind its predecessor
            self._sent = cell.post(self._message, self._args, cause=self._cause)

    def cancel(self, *, withdraw: bool = False) -> None:
        """See `Timer.cancel`."""
        if self._twin is not None:
            self._twin.cancel(withdraw=withdraw)
            return
        cell, turn = self._cell, current_turn.get()
        when = None if self._handle is None else self._when
        if withdraw and self._sent is not None and cell.withdraw(key_of(self._sent)) is not None:
            when = cell.host.loop.time()
            cell.use_freed_room()
        self._is_cancelled = True
        self._disarm()
        transaction = cell.transaction
        if when is not None and transaction is not None and transaction.turn.is_same(turn):
            names = [name for name, value in getattr(cell.actor, "__dict__", {}).items() if self._is_handle(value)]
            transaction.defer(lambda: None, partial(self._resume, transaction, when, names))

    def withdraw_tick(self) -> None:
        """Take the last tick out of the mailbox of an activation that is ending, if it still waits there."""
        if self._sent is not None:
            self._cell.withdraw(key_of(self._sent))

    def _is_handle(self, value: object) -> bool:
        return value is self or (type(value) is CellTimer and value._twin is self)

    def _resume(self, transaction: TransactionPort, when: float, attributes: list[str]) -> None:
        """Undo the cancellation of a timer that was due at the loop's time `when`."""
        cell = self._cell
        if cell.actor is None or cell.life.is_ending:
            return
        heir = next((one for one in reversed(transaction.timers or ()) if self._may_be_replaced_by(one)), None)
        if heir is not None:
            heir._twin = self
        vars(cell.actor).update(dict.fromkeys(attributes, self))
        if heir is not None or attributes:
            self._is_cancelled = False
            self._arm(max(when - cell.host.loop.time(), 0.0))
            if heir is None and not (transaction.is_over or transaction.has_failed_save):
                cell.host.log.warning(
                    "a handler has cancelled a timer and then raised, so the rollback has resumed the timer",
                    actor=cell.name,
                    timer=self._message.name,
                    attribute=attributes[0],
                    advice="to keep it stopped, `await self.context.save()` after cancel() and before you raise",
                )

    def _may_be_replaced_by(self, other: CellTimer) -> bool:
        is_dropped = other._handle is None and other._sent is None and not other._is_cancelled
        return is_dropped and other._twin is None and other._message.name == self._message.name


def _is_delay(first: float, every: float | Cron | None) -> bool:
    try:
        return first >= 0 and (every is None or isinstance(every, Cron) or every > 0)
    except TypeError:
        return False


def require_arguments(cell: Cell, message: Message, args: tuple[Any, ...]) -> None:
    """Raise `TypeError` if a message for later could never be called with `args`. A decorator may add arguments."""
    function = message.function
    if not inspect.isfunction(function) or hasattr(function, "__wrapped__") or hasattr(function, "__signature__"):
        return
    if (why := why_not_bound(function, len(args))) is not None:
        raise TypeError(f"{cell.name}.{message.name} cannot be called later with these arguments: {why}")

"""The reminders of a durable actor, and the timer that fires them.

Reminders are saved and rolled back with the state. The timer belongs to the activation, as do the *ticks*, the messages
that it queues. Each reminder has at most one tick pending.

A reminder that cannot be fired, or whose handler fails, stays due. It is retried after a pause that delays neither the
actor nor its other reminders. A retiring activation leaves its reminders to the next one.

A tick is *missed* if no node could fire it within `GRACE`. The next due time is saved in the tick's transaction, so a
tick repeats only if its turn was not saved.
"""

from __future__ import annotations

import asyncio
import math
import time
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.values import dataclass

from ...actors.reminders import At, Every
from ..activation.envelope import Envelope

if TYPE_CHECKING:
    from .durable_cell import DurableCell

__all__ = ["Reminders"]

SUBSCRIPTION = "ringcast:subscription"
"""The method of a reminder that records a subscription to a topic. It stays due, which keeps its actor active."""

ALARM_MAX = 3600.0
"""The longest timer delay in seconds, because the wall clock may be adjusted meanwhile.

Also the retry pause of a reminder whose handler no longer exists, which only new code can fix.
"""

LEASE_POLL_INTERVAL = 0.5
"""Seconds between attempts to fire while the node has no lease."""

GRACE = 5.0
"""Seconds that a tick may be late without counting as missed; at most half its period."""


class Reminders:
    """The reminders of one activation.

    Attributes:
        known: The reminders, by name.
        ticks: The queued or running tick of each reminder, by name.
    """

    __slots__ = ("_cell", "_failures", "_pauses", "_timer", "known", "ticks")

    def __init__(self, cell: DurableCell) -> None:
        """Start with no reminders."""
        self._cell = cell
        self.known: dict[str, Reminder] = {}
        self.ticks: dict[str, Envelope] = {}
        self._pauses: dict[str, float] = {}
        """The monotonic time before which each paused reminder is not retried."""
        self._failures: dict[str, int] = {}
        """The number of consecutive failures of each reminder."""
        self._timer: asyncio.TimerHandle | None = None

    def due(self) -> float | None:
        """Return the earliest due time in Unix seconds, if any."""
        return min(one.due for one in self.known.values()) if self.known else None

    def due_again(self) -> float | None:
        """Return the earliest firing time in Unix seconds, allowing for retry pauses."""
        return time.time() + min(map(self._wait, self.known.values())) if self.known else None

    def _wait(self, reminder: Reminder) -> float:
        """Return how many seconds there are until a reminder may be fired."""
        wait = reminder.due - time.time()
        return max(wait, self._pauses.get(reminder.name, 0.0) - monotonic()) if self._pauses else wait

    def keep(self, reminder: Reminder) -> None:
        """Add or replace a reminder. An identical periodic reminder keeps its due time."""
        if reminder.name not in self.known or not reminder.is_like(self.known[reminder.name]):
            self.known[reminder.name] = reminder
            self._pauses.pop(reminder.name, None)

    def arm(self) -> None:
        """Set the timer for the next due reminder."""
        self.disarm()
        if self._cell.retiring is not None:
            return
        waits = [self._wait(one) for one in self.known.values() if one.name not in self.ticks]
        if waits:
            wait = min(max(min(waits), 0.0), ALARM_MAX)
            self._timer = self._cell.host.loop.call_later(wait, self._fire)

    def arm_again(self) -> None:
        """Reset the timer after a turn, which may have changed the reminders. Cheap if there are none."""
        if self.known or self._timer is not None:
            self.arm()

    def disarm(self) -> None:
        """Cancel the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fire(self) -> None:
        """Put the ticks that are due into the mailbox."""
        cell = self._cell
        self._timer = None
        if cell.retiring is None and monotonic() >= cell.host.gate.until_monotonic:
            self._timer = cell.host.loop.call_later(LEASE_POLL_INTERVAL, self._fire)
            return
        for reminder in list(self.known.values()):
            if reminder.name in self.ticks or cell.retiring is not None or self._wait(reminder) > 0:
                continue
            if reminder.method == SUBSCRIPTION:
                cell.host.shared.open("subscriptions", cell).resume(*reminder.args)
                self._pauses[reminder.name] = monotonic() + ALARM_MAX
                continue
            message = cell.kind.actor.messages.get(reminder.method)
            if message is None or message.options.read_only:
                what = "a reminder's message is gone, or read_only by now: name it again, or forget the reminder"
                cell.host.log.error(what, actor=cell.name, reminder=reminder.name, method=reminder.method)
                self._pauses[reminder.name] = monotonic() + ALARM_MAX
                continue
            tick: Envelope = (message, reminder.args, None, None, 0, float("inf"), (), None)
            self.ticks[reminder.name] = tick
            cell.accept(tick)
        self.arm()

    def name_of(self, envelope: Envelope) -> str | None:
        """Return the reminder's name if the message is a tick, otherwise None."""
        return next((name for name, tick in self.ticks.items() if tick is envelope), None)

    def due_by(self, name: str, envelope: Envelope, now: float) -> Reminder | None:
        """Return a tick's reminder; None if it was removed, postponed or replaced since the tick was queued."""
        reminder = self.known.get(name)
        return None if reminder is None or reminder.due > now or reminder.args is not envelope[1] else reminder

    def advance(self, reminder: Reminder, now: float) -> None:
        """Advance a reminder to its next due time, or remove it if it fires only once."""
        following = reminder.after(now)
        if following is None:
            del self.known[reminder.name]
        else:
            self.known[reminder.name] = following

    def failed(self, name: str) -> float:
        """Record that a tick's handler raised; return the seconds until the retry."""
        failures = self._failures[name] = self._failures.get(name, 0) + 1
        cell = self._cell
        pause = cell.kind.actor.options.supervision.backoff.delay(failures, cell.host.rng)
        self._pauses[name] = monotonic() + pause
        return pause

    def succeeded(self, name: str) -> None:
        """Reset a reminder's backoff after a successful tick."""
        self._failures.pop(name, None)
        self._pauses.pop(name, None)

    def ended(self, name: str) -> None:
        """Clear a reminder's pending tick and reset the timer."""
        self.ticks.pop(name, None)
        self.arm()

    def forget_ticks(self) -> None:
        """Remove the pending ticks from the mailbox. Each activation fires its own."""
        ticks = list(self.ticks.values())
        self.ticks.clear()
        queue = self._cell.queue
        if ticks and queue:
            for envelope in [one for one in queue if any(one is tick for tick in ticks)]:
                queue.remove(envelope)

    def postpone(self, seconds: float) -> None:
        """Take the ticks out of the mailbox, and fire them again after a pause, if this activation lives on."""
        if self.ticks:
            until = monotonic() + seconds
            self._pauses |= dict.fromkeys(self.ticks, until)
            self.forget_ticks()
            if self._cell.actor is not None:
                self.arm()


@dataclass(frozen=True, slots=True)
class Reminder:
    """A reminder, as it is kept with the state.

    Attributes:
        name: Names it within its actor.
        due: Unix seconds of the next tick.
        every: Seconds between ticks; None for one only.
        misfire: See `Every`.
        method: The message that it tells.
        args: The message's arguments.
    """

    name: str
    due: float
    every: float | None
    misfire: str
    method: str
    args: tuple[Any, ...]

    @classmethod
    def at(cls, name: str, when: At | Every, now: float, method: str, args: tuple[Any, ...]) -> Reminder:
        """Create a reminder from its schedule."""
        if isinstance(when, At):
            return cls(name, when.seconds, None, "once", method, args)
        return cls(name, now + when.seconds, float(when.seconds), when.misfire, method, args)

    @classmethod
    def from_parts(cls, parts: list[Any]) -> Reminder:
        """Create a reminder from its stored form."""
        name, due, every, misfire, method, args = parts
        return cls(name, due, every, misfire, method, tuple(args))

    def parts(self) -> list[Any]:
        """Return the stored form."""
        return [self.name, self.due, self.every, self.misfire, self.method, list(self.args)]

    def is_like(self, other: Reminder) -> bool:
        """Return whether both reminders are periodic and equal apart from their due times."""
        return self.every is not None and replace(other, due=self.due) == self

    def is_skipped(self, now: float) -> bool:
        """Return whether the due tick was missed and the misfire policy skips it."""
        if self.every is None or self.misfire != "skip":
            return False
        return now - self.due > min(GRACE, self.every / 2)

    def after(self, now: float) -> Reminder | None:
        """Return the reminder after its tick; None if that was the last."""
        if self.every is None:
            return None
        if self.misfire == "all":
            return replace(self, due=self.due + self.every)
        missed = max(math.floor((now - self.due) / self.every), 0)
        return replace(self, due=self.due + (missed + 1) * self.every)

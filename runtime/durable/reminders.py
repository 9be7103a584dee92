"""The reminders of one activation of a durable actor, and what fires them.

Which reminders there are is state, saved and undone with the rest. The timer that waits for the next one belongs to the
activation, and so do the ticks that it has put into the mailbox: a tick is named by its reminder, and there is one at a
time of each.

A reminder that is due and cannot be fired, or whose handler has failed, stays due. It is tried again after a *pause* of
its own, which holds up neither the actor nor its other reminders. An activation that is about to go fires none: the
next one does.

A tick is *missed* if no node could fire it within `grace`. The next due time is saved in the transaction of the
tick, so a tick runs again only if its turn was not saved.
"""

from __future__ import annotations

import asyncio
import math
import time
from dataclasses import replace
from time import monotonic
from typing import TYPE_CHECKING, Any

from ringcast.values import dataclass

from ...actors.reminders import At, Every
from ..activation.envelope import Envelope

if TYPE_CHECKING:
    from .durable_cell import DurableCell

__all__ = ["Reminders"]

ALARM_MAX = 3600.0
"""Seconds that the loop's timer is set ahead, at most: the wall clock may be put right meanwhile. Also the pause of a
reminder whose message is gone: nothing but another version of the class will mend that."""

UNLEASED = 0.5
"""Seconds until it is looked again whether this node has a lease."""

GRACE = 5.0
"""Seconds that a tick may be late; of short periods half of one."""


class Reminders:
    """See the module.

    Attributes:
        known: The reminders, by name.
        ticks: By reminder: its tick that waits in the mailbox, or runs.
    """

    __slots__ = ("_cell", "_failures", "_pauses", "_timer", "known", "ticks")

    def __init__(self, cell: DurableCell) -> None:
        """Know no reminder."""
        self._cell = cell
        self.known: dict[str, Reminder] = {}
        self.ticks: dict[str, Envelope] = {}
        self._pauses: dict[str, float] = {}
        """Until when a reminder is not fired, though it is due; monotonic seconds."""
        self._failures: dict[str, int] = {}
        """How often its handler has failed in a row."""
        self._timer: asyncio.TimerHandle | None = None

    def parts(self) -> list[Any]:
        """Return what is stored of the reminders."""
        return [one.parts() for one in self.known.values()]

    def due(self) -> float | None:
        """Return when the first one is due, Unix seconds."""
        return min(one.due for one in self.known.values()) if self.known else None

    def due_again(self) -> float | None:
        """Return when the first one is to be fired, pauses included, Unix seconds."""
        return time.time() + min(map(self._wait, self.known.values())) if self.known else None

    def _wait(self, reminder: Reminder) -> float:
        """Return how many seconds there are until a reminder may be fired."""
        wait = reminder.due - time.time()
        return max(wait, self._pauses.get(reminder.name, 0.0) - monotonic()) if self._pauses else wait

    def keep(self, reminder: Reminder) -> None:
        """Keep a reminder; one that is there and says the same is not put off."""
        if reminder.name not in self.known or not reminder.is_like(self.known[reminder.name]):
            self.known[reminder.name] = reminder
            self._pauses.pop(reminder.name, None)

    def arm(self) -> None:
        """See that the next one is fired when it is due."""
        self.disarm()
        if self._cell.retiring is not None:
            return
        waits = [self._wait(one) for one in self.known.values() if one.name not in self.ticks]
        if waits:
            wait = min(max(min(waits), 0.0), ALARM_MAX)
            self._timer = self._cell.host.loop.call_later(wait, self._fire)

    def arm_again(self) -> None:
        """Do so after a turn, which may have changed them; most actors have none."""
        if self.known or self._timer is not None:
            self.arm()

    def disarm(self) -> None:
        """Fire nothing by itself."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _fire(self) -> None:
        """Put the ticks that are due into the mailbox."""
        cell = self._cell
        self._timer = None
        if cell.retiring is None and monotonic() >= cell.host.gate.until_monotonic:
            self._timer = cell.host.loop.call_later(UNLEASED, self._fire)
            return
        for reminder in list(self.known.values()):
            if reminder.name in self.ticks or cell.retiring is not None or self._wait(reminder) > 0:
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
        """Return the reminder whose tick a message is."""
        return next((name for name, tick in self.ticks.items() if tick is envelope), None)

    def due_by(self, name: str, envelope: Envelope, now: float) -> Reminder | None:
        """Return the reminder of a tick; None if it was forgotten, put off, or is another by now."""
        reminder = self.known.get(name)
        return None if reminder is None or reminder.due > now or reminder.args is not envelope[1] else reminder

    def went_off(self, reminder: Reminder, now: float) -> None:
        """Keep in a reminder's place what follows its tick."""
        following = reminder.after(now)
        if following is None:
            del self.known[reminder.name]
        else:
            self.known[reminder.name] = following

    def failed(self, name: str) -> float:
        """The handler of a tick has raised; return the seconds until it is tried again."""
        failures = self._failures[name] = self._failures.get(name, 0) + 1
        cell = self._cell
        pause = cell.kind.actor.options.supervision.backoff.delay(failures, cell.host.rng)
        self._pauses[name] = monotonic() + pause
        return pause

    def worked(self, name: str) -> None:
        """It has not."""
        self._failures.pop(name, None)
        self._pauses.pop(name, None)

    def ended(self, name: str) -> None:
        """A tick is over."""
        self.ticks.pop(name, None)
        self.arm()

    def forget_ticks(self) -> None:
        """Take ticks out of the mailbox that an activation before has put there: this one fires its own."""
        ticks = list(self.ticks.values())
        self.ticks.clear()
        queue = self._cell.queue
        if ticks and queue:
            for envelope in [one for one in queue if any(one is tick for tick in ticks)]:
                queue.remove(envelope)

    def put_off(self, seconds: float) -> None:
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
        """Return a new one."""
        if isinstance(when, At):
            return cls(name, when.seconds, None, "once", method, args)
        return cls(name, now + when.seconds, float(when.seconds), when.misfire, method, args)

    @classmethod
    def from_parts(cls, parts: list[Any]) -> Reminder:
        """Return the one that was stored."""
        name, due, every, misfire, method, args = parts
        return cls(name, due, every, misfire, method, tuple(args))

    def parts(self) -> list[Any]:
        """Return what is stored of it."""
        return [self.name, self.due, self.every, self.misfire, self.method, list(self.args)]

    def is_like(self, other: Reminder) -> bool:
        """Whether another one says the same, but for when it is due: saying it again does not put it off."""
        return self.every is not None and replace(other, due=self.due) == self

    def is_skipped(self, now: float) -> bool:
        """Whether the tick that is due is not to be made up for."""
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

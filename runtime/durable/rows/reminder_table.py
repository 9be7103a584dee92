"""The stored form of reminders, their due times, and the table of one actor's reminders."""

import hashlib
import math
from collections.abc import Callable, Collection, Container, Iterable
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from ....actors.reminders import After, At, Cron, Schedule, is_far_ahead, next_match
from .agenda import SCANNED_MAX, Agenda
from .row_stamp import argument_stamp_in, policy_with_argument_stamp

GRACE = 5.0
"""Seconds that a tick may be late without counting as missed; at most half its period."""

# msgpack's type markers
_EMPTY_ARRAY = b"\x90"
_ARRAY_32 = b"\xdd"

_ONCE_AT = "once@"
"""In the stored policy of a reminder that fires once, this precedes `Reminder.set_at_version`."""

_NO_CHANGES: dict[str, Any] = {}
"""Shared by all tables while they have no unsaved changes, and never changed. Most actors are idle."""


class CronPattern(NamedTuple):
    """A `Cron` schedule's pattern, and the name of its time zone."""

    pattern: str
    zone: str


@dataclass(frozen=True, slots=True)
class Reminder:
    """A reminder, as it is kept with the state.

    Attributes:
        name: Its name, which is unique within its actor.
        due: Unix seconds of the next tick.
        every: Seconds between ticks; None if it fires once. With `cron`, the interval that follows the next tick.
        misfire: How it catches up on missed ticks; see `Every`.
        method: The handler that each tick calls.
        args: The handler's arguments.
        cron: The pattern and time zone of a `Cron` schedule.
        set_at_version: For a reminder that fires once, the row's version when it was set. That tells its tick from the
            tick of an earlier reminder with the same name and time.
        stamp: The `CallStamp` of the handler when the reminder was set. It may be empty.
    """

    name: str
    due: float
    every: float | None
    misfire: str
    method: str
    args: tuple[Any, ...]
    cron: CronPattern | None = None
    set_at_version: int | None = None
    stamp: bytes = field(default=b"", compare=False)

    @classmethod
    def at(cls, name: str, when: Schedule, now: float, method: str, args: tuple[Any, ...]) -> Reminder:
        """Create a reminder from its schedule."""
        if isinstance(when, At):
            return cls(name, when.seconds, None, "once", method, args)
        if isinstance(when, After):
            return cls(name, now + when.seconds, None, "once", method, args)
        if isinstance(when, Cron):
            cron = CronPattern(when.pattern, str(when.tz))
            return cls(name, now, None, when.misfire, method, args, cron)._at_next_match(now)
        return cls(name, now + when.seconds, float(when.seconds), when.misfire, method, args)

    @classmethod
    def from_parts(cls, parts: list[Any]) -> Reminder:
        """Create a reminder from its stored form; see `parts`."""
        name, due, every, policy, method, args = parts
        misfire, *cron_fields = str(policy).split("|")
        set_at_version = None
        if misfire.startswith(_ONCE_AT) and misfire.removeprefix(_ONCE_AT).isdecimal():
            set_at_version = int(misfire.removeprefix(_ONCE_AT))
            misfire = "once"
        cron = CronPattern(cron_fields[0], cron_fields[-1]) if cron_fields else None
        return cls(name, due, every, misfire, method, tuple(args), cron, set_at_version, argument_stamp_in(policy))

    def parts(self) -> list[Any]:
        """Return the stored form.

        It has six parts. That of the misfire policy carries further fields: it is ``once@VERSION``,
        ``MISFIRE|PATTERN|ZONE``, or the plain policy. It also has the stamp; see `row_stamp`.
        """
        policy = self._stored_misfire()
        if self.cron is not None:
            policy = "|".join((policy, *self.cron))
        stored_policy = policy_with_argument_stamp(policy, self.stamp) if self.stamp else policy
        return [self.name, self.due, self.every, stored_policy, self.method, list(self.args)]

    def _stored_misfire(self) -> str:
        """Return the first part of the stored policy."""
        return self.misfire if self.set_at_version is None else f"{_ONCE_AT}{self.set_at_version}"

    def tick_id(self, row: str) -> str:
        """Return the `Context.message_id` of the tick that is due."""
        setting = self._stored_misfire() if self.every is None else ""
        identity = ascii((row, self.name, float(self.due), setting))
        return hashlib.blake2b(identity.encode(), digest_size=16).hexdigest()

    def is_like(self, other: Reminder) -> bool:
        """Return whether both reminders repeat, and are equal apart from their due times."""
        if self.every is None:
            return False
        # The interval of a cron schedule varies from tick to tick, so it is not compared.
        every = self.every if self.cron else other.every
        return replace(other, due=self.due, every=every) == self

    def is_skipped(self, now: float) -> bool:
        """Return whether the due tick was missed and the misfire policy skips it."""
        if self.every is None or self.misfire != "skip":
            return False
        return now - self.due > min(GRACE, self.every / 2)

    def is_far_ahead(self, now: float) -> bool:
        """Return whether the reminder repeats, and two ticks or more would fit before the one that is due."""
        if self.cron is not None:
            return is_far_ahead(*self.cron, self.due, now)
        return self.every is not None and self.due - now > 2 * self.every + GRACE

    def needs_restart(self, now: float) -> bool:
        """Return whether it was planned while the clock was ahead. With ``"all"``, those ticks count as fired."""
        return self.misfire != "all" and self.is_far_ahead(now)

    def restarted(self, now: float) -> Reminder:
        """Return a repeating reminder as if it were set now."""
        assert self.every is not None
        if self.cron is not None:
            return self._at_next_match(now)
        return replace(self, due=now + self.every)

    def after(self, now: float) -> Reminder | None:
        """Return the reminder after its tick; None if that was the last."""
        if self.every is None:
            return None
        if self.cron is not None:
            return self._at_next_match(self.due if self.misfire == "all" else max(now, self.due))
        if self.misfire == "all":
            return replace(self, due=self.due + self.every)
        missed = max(math.floor((now - self.due) / self.every), 0)
        return replace(self, due=self.due + (missed + 1) * self.every)

    def _at_next_match(self, after: float) -> Reminder:
        """Return a cron reminder that is due at the first match of its pattern after a time."""
        assert self.cron is not None
        due = next_match(*self.cron, after)
        following_due = next_match(*self.cron, due)
        return replace(self, due=due, every=following_due - due)


class ReminderTable(dict[str, Reminder]):
    """Reminders by name, indexed by due time and encoded once each. Change it only by item assignment and `del`.

    A change passes through three stages. The name is first only *touched*. `changes` then encodes the reminder for a
    write or a savepoint, and `commit` records that it was written. `roll_back` undoes the first stage, or both.

    Attributes:
        unfired: The names that were not yet taken to be fired.
        encodings: The stored form of each reminder, as of the last call of `changes`.
    """

    __slots__ = ("_by_due", "_committed_encodings", "_touched", "encodings", "unfired")

    def __init__(self, reminders: Iterable[Reminder] = ()) -> None:
        self._by_due: Agenda[str] | None = None
        """All names by due time, once they are too many to look at each."""
        self.unfired: Agenda[str] = Agenda()
        self.encodings: dict[str, bytes] = {}
        self._touched: dict[str, None] = _NO_CHANGES
        """The names that were set or deleted since `encodings` was updated."""
        self._committed_encodings: dict[str, bytes | None] = _NO_CHANGES
        """The committed value of each entry of `encodings` that has changed since; None for a new one."""
        for reminder in reminders:
            self[reminder.name] = reminder

    def __setitem__(self, name: str, reminder: Reminder) -> None:
        """Add or replace a reminder."""
        super().__setitem__(name, reminder)
        if self._by_due is not None:
            self._by_due.put(name, reminder.due)
        elif len(self) > SCANNED_MAX:
            self._by_due = Agenda()
            for each in self.values():
                self._by_due.put(each.name, each.due)
        self.unfired.put(name, reminder.due)
        self._touch(name)

    def __delitem__(self, name: str) -> None:
        """Remove a reminder."""
        super().__delitem__(name)
        if self._by_due is not None:
            self._by_due.discard(name)
        self.unfired.discard(name)
        self._touch(name)

    def first_due(self, excluded: Container[str] = ()) -> float:
        """Return the earliest due time of the reminders whose names are not excluded, or infinity if there is none."""
        if self._by_due is None:
            return min([each.due for name, each in self.items() if name not in excluded], default=math.inf)
        return self._by_due.earliest_except(excluded) if excluded else self._by_due.earliest()

    def _touch(self, name: str) -> None:
        if self._touched is _NO_CHANGES:
            self._touched = {}
        self._touched[name] = None

    @property
    def is_unused(self) -> bool:
        """Whether it has no reminder, and no rollback could bring one back."""
        return not (self or self._touched or self._committed_encodings)

    def changes(self, pack: Callable[[object], bytes]) -> dict[str, bytes | None]:
        """Return the encoding of each reminder that differs from the last `commit`; None if it was removed."""
        encodings = self.encodings
        if self._touched and self._committed_encodings is _NO_CHANGES:
            self._committed_encodings = {}
        for name in self._touched:
            self._committed_encodings.setdefault(name, encodings.get(name))
            if name in self:
                # Two lists put it at its depth in the row, so that the codec's nesting limit applies. Their headers,
                # of one byte each, are cut off again.
                encodings[name] = pack([[self[name].parts()]])[2:]
            else:
                encodings.pop(name, None)
        self._touched = _NO_CHANGES

        changed: dict[str, bytes | None] = {}
        for name, committed in self._committed_encodings.items():
            current = encodings.get(name)
            if current != committed:
                changed[name] = current
        return changed

    def commit(self) -> None:
        """Make the table as of the last call of `changes` the target of later rollbacks."""
        self._committed_encodings = _NO_CHANGES

    def touched(self) -> dict[str, Reminder | None]:
        """Return the reminders that were set since the last call of `changes`, and None for each deleted one."""
        return {name: self.get(name) for name in self._touched}

    def roll_back(self, unpack: Callable[[bytes], Any], *, is_savepoint: bool = False) -> None:
        """Undo the changes since the last `commit`, including those that a handler made to a tick's arguments.

        With `is_savepoint`, undo only those since the last call of `changes`.
        """
        to_restore = {name: self.encodings.get(name) for name in self._touched}
        if not is_savepoint:
            to_restore |= self._committed_encodings
        for name, encoded in to_restore.items():
            if encoded is not None:
                self[name] = Reminder.from_parts(unpack(encoded))
                self.encodings[name] = encoded
            else:
                self.encodings.pop(name, None)
                if name in self:
                    del self[name]
        self._touched = _NO_CHANGES
        if not is_savepoint:
            self._committed_encodings = _NO_CHANGES

    def encoded(self, pack: Callable[[object], bytes]) -> bytes:
        """Return the stored forms as one msgpack array."""
        self.changes(pack)
        return array_of(self.encodings.values())

    def committed(self) -> bytes:
        """Return the stored forms as of the last `commit`, as one msgpack array."""
        committed = self.encodings | self._committed_encodings
        return array_of([encoded for encoded in committed.values() if encoded is not None])


def array_of(encodings: Collection[bytes]) -> bytes:
    """Join encoded values to a msgpack array."""
    if not encodings:
        return _EMPTY_ARRAY
    return _ARRAY_32 + len(encodings).to_bytes(4, "big") + b"".join(encodings)


NO_REMINDERS = ReminderTable()
"""Shared by all actors without reminders, and never changed."""

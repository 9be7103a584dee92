"""The events of one run, and the positions of their followers. No I/O and no clock.

What the steps emit forms one log. Each record of a step saves all of the log that is new, also the items of other
steps, so the stored log is always a beginning of the one in memory. When a try begins whose step has items in the log,
a restart is added first.

A crash cuts off the unsaved end, which followers may have seen, and of which the next activation knows nothing. So a
position holds what that needs: the activation's epoch, the number of events, and a *tag* for each step that had unsaved
events then. A follower who was beyond the cut goes on at the cut, and is *owed* a restart for each of those steps.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, TypeAlias

from .keys import digest
from .records import decode, encode

OVERHEAD = 32
"""The bytes that an item counts beside its encoding."""

PAGE_BYTES = 256 << 10

_TAG = 8
_POSITION = re.compile(r"([0-9a-f]{1,16})-([0-9a-f]{1,8})-((?:[0-9a-f]{8})*)-((?:[0-9a-f]{8})*)-([0-9a-f]{8})")


class EmittedEvent(NamedTuple):
    """One event in the log.

    Attributes:
        item: The encoded item; None for a restart.
        epoch: That of the activation which has added it.
        saved: How many events were saved at that moment.
    """

    step: str
    item: bytes | None
    epoch: int
    saved: int


FollowerEvent: TypeAlias = tuple[str, str, bytes | None]
"""The position, the step and the item of an event for one follower."""


class EventLog:
    """The events of one run.

    Attributes:
        size: The bytes of all its items.
        shown: By step, the bytes of its items since its last restart.
    """

    def __init__(self, saved: Iterable[EmittedEvent] = ()) -> None:
        """Begin with the stored events."""
        self.events: list[EmittedEvent] = []
        self.size = 0
        self.shown: dict[str, int] = {}
        for event in saved:
            self.add(event)

    def add(self, event: EmittedEvent) -> None:
        """Append an event."""
        self.events.append(event)
        if event.item is None:
            self.shown.pop(event.step, None)
        else:
            size = len(event.item) + OVERHEAD
            self.size += size
            self.shown[event.step] = self.shown.get(event.step, 0) + size

    def items_of(self, step: str) -> list[bytes]:
        """Return a step's items since its last restart."""
        items: list[bytes] = []
        for event in self.events:
            if event.step == step:
                items.clear() if event.item is None else items.append(event.item)
        return items

    def part(self, start: int, most_bytes: int) -> list[EmittedEvent]:
        """Return the events from the index `start` on, up to the first that reaches `most_bytes`."""
        end = start
        while end < len(self.events) and most_bytes > 0:
            event = self.events[end]
            end, most_bytes = end + 1, most_bytes - OVERHEAD - len(event.item or b"") - len(event.step)
        return self.events[start:end]

    def pages(self, start: int) -> Iterator[tuple[int, bytes]]:
        """Yield the stored form of the events from `start` on, each page with the index of its first."""
        while events := self.part(start, PAGE_BYTES):
            steps = {step: number for number, step in enumerate(dict.fromkeys(event.step for event in events))}
            yield start, encode([list(steps), [(steps[event.step], *event[1:]) for event in events]])
            start += len(events)


def read_page(page: bytes) -> list[EmittedEvent]:
    """Return the events in one of `EventLog.pages`."""
    steps, rows = decode(page)
    return [EmittedEvent(steps[step], item, epoch, saved) for step, item, epoch, saved in rows]


class Follower:
    """Reads a log from its beginning, and gives what one follower has yet to see.

    Attributes:
        index: The number of events that it has read.
    """

    def __init__(self, run: str, after: object) -> None:
        """Follow the run of a unique id behind a position, if any. Raise `ValueError` if that is none of this run."""
        self.index, self._seed = 0, zlib.crc32(run.encode())
        self._skips: tuple[int, int, list[str]] | None = None
        """The epoch, the count and the tags of the position, until the follower is there."""
        self._owed: dict[str, None] = {}
        self._unsaved: dict[str, int] = {}
        """The steps with unsaved events as of the last one, each with the count at its latest."""
        self._has_items: dict[str, bool] = {}
        """By step, whether its last event is an item."""
        self._epoch = self._saved = 0
        self._tags = ""
        if after is not None:
            found = _POSITION.fullmatch(after) if isinstance(after, str) else None
            if found is None or self._signed(found[0][:-9]) != after:
                raise ValueError("that is not the position of one of its events")
            self._skips = int(found[1], 16), int(found[2], 16), _split(found[3])
            self._owed = dict.fromkeys(_split(found[4]))

    def read(self, events: Sequence[EmittedEvent]) -> list[FollowerEvent]:
        """Take the next events of the log, and return those to give."""
        given: list[FollowerEvent] = []
        for event in events:
            if self._skips is not None and (self.index >= self._skips[1] or event.epoch > self._skips[0]):
                self._arrive()
            if self._skips is None and self._owed and self._owed.pop(_tag(event.step), 0) is None and event.item:
                given.append((self._position(), event.step, None))
            self._note(event)
            if self._skips is None:
                given.append((self._position(), event.step, event.item))
        return given

    def finish(self, steps: Iterable[str]) -> list[FollowerEvent]:
        """Return the restarts that are still owed at the end of a run with these steps: they have lost all items."""
        self._arrive()
        lost = [step for step in steps if not self._has_items.get(step)] if self._owed else []
        return [(self._position(), step, None) for step in lost if self._owed.pop(_tag(step), 0) is None]

    @property
    def may_be_owed(self) -> bool:
        """Whether `finish` could return anything."""
        return bool(self._owed) or (self._skips is not None and self.index < self._skips[1])

    def _arrive(self) -> None:
        if self._skips is not None and self.index < self._skips[1]:
            self._owed |= dict.fromkeys(self._skips[2])
        self._skips = None

    def _note(self, event: EmittedEvent) -> None:
        is_same = event.saved == self._saved and event.step in self._unsaved
        self.index += 1
        self._has_items[event.step] = event.item is not None
        self._unsaved[event.step], self._epoch = self.index, event.epoch
        if not is_same:
            self._saved = event.saved
            self._unsaved = {step: count for step, count in self._unsaved.items() if count > event.saved}
            self._tags = "".join(map(_tag, self._unsaved))

    def _position(self) -> str:
        return self._signed(f"{self._epoch:x}-{self.index:x}-{self._tags}-{''.join(self._owed)}")

    def _signed(self, text: str) -> str:
        return f"{text}-{zlib.crc32(text.encode(), self._seed):08x}"


def _tag(step: str) -> str:
    return digest(step, _TAG)


def _split(tags: str) -> list[str]:
    return [tags[start : start + _TAG] for start in range(0, len(tags), _TAG)]

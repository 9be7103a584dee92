"""The log of the items that a run's steps emit, and the positions of the followers that read it. No I/O and no clock.

All steps of a run emit into one log. Emitting writes nothing. Instead, each time that a step's record is saved, all new
events are saved with it, also those of other steps. So the stored log is always a prefix of the one in memory.

A step may be tried again. If it has items in the log by then, a *restart* event is added first, which tells followers
to discard those items.

A crash loses the unsaved end of the log. A follower may have seen that end, but the next activation knows nothing of
it, and so adds no restart. Therefore a follower's *position* carries what is needed to make up for that: the epoch of
the activation, the number of events that it has seen, and a short hash, or *tag*, of each step that had unsaved events
at that moment. A follower that comes back with a position beyond the cut continues at the cut. It gets a restart of its
own for each of the tagged steps, before that step's next item.

Rejected: a write at a try's first item, in place of those tags.
"""

import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from .format import decode, encode
from .keys import digest

OVERHEAD = 32
"""The bytes that each item counts against the limits, in addition to its encoding."""

PAGE_BYTES = 256 << 10
"""About the most bytes of one stored page."""

EVENTS_KEPT = 1000
"""A run that continues as new keeps at least so many events of its earlier rounds, for followers that come late."""

EVENT_BYTES_KEPT = 1 << 20
"""It keeps fewer if they take more bytes than this. The events of the round that has just ended always stay."""

_TAG_LENGTH = 8

_POSITION = re.compile(
    r"(?P<text>(?P<epoch>[0-9a-f]{1,16})-(?P<count>[0-9a-f]{1,8})"
    r"-(?P<unsaved>(?:[0-9a-f]{8})*)-(?P<pending>(?:[0-9a-f]{8})*))-[0-9a-f]{8}"
)
"""A position: the epoch, the count of events, the tags of unsaved steps, those of pending restarts, and a checksum."""


class EmittedEvent(NamedTuple):
    """One event in the log: an item, or a restart.

    Attributes:
        step: The name of the step.
        item: The encoded item, or None for a restart.
        epoch: The epoch of the activation that added the event. A later activation has a higher one.
        saved: How many of the log's events had been saved when this one was added.
    """

    step: str
    item: bytes | None
    epoch: int
    saved: int


type FollowerEvent = tuple[str, str, bytes | None]
"""An event as one follower gets it: the position after it, the step's name, and the item or None for a restart."""


class EventLog:
    """The events of one run, saved or not. An event's *index* counts from the beginning of the run.

    Attributes:
        events: The events, in order.
        first: The index of the first of them. It is above 0 once a run that continues as new has dropped old events.
        size: The bytes of all items of the present round, also of those that a restart has discarded.
        shown: For each step of the present round that has emitted since its last restart, the bytes of those items.
    """

    def __init__(self, saved: Iterable[EmittedEvent] = (), first: int = 0, round_first: int = 0) -> None:
        """Begin with the stored events from the index `first` on. The present round begins at `round_first`."""
        self.events: list[EmittedEvent] = []
        self.first = first
        self.size = 0
        self.shown: dict[str, int] = {}
        self._round_first = first
        for event in saved:
            self.add(event)
            if self.end == round_first:
                self.begin_round()

    @property
    def end(self) -> int:
        """The index that the next event will have."""
        return self.first + len(self.events)

    def begin_round(self) -> None:
        """Let the steps of a new round start with nothing emitted, even if they have the names of earlier ones."""
        self._round_first = self.end
        self.size = 0
        self.shown = {}

    def is_full_since(self, index: int) -> bool:
        """Return whether the events from `index` on are enough to keep, so that the earlier ones may be dropped."""
        count = self.end - index
        return count >= EVENTS_KEPT or len(self.part(index, EVENT_BYTES_KEPT)) < count

    def drop_before(self, index: int) -> None:
        """Forget the events of earlier rounds before `index`."""
        del self.events[: index - self.first]
        self.first = index

    def add(self, event: EmittedEvent) -> None:
        """Append an event, and keep the counts of bytes up to date."""
        self.events.append(event)
        if event.item is None:
            self.shown.pop(event.step, None)
        else:
            size = len(event.item) + OVERHEAD
            self.size += size
            self.shown[event.step] = self.shown.get(event.step, 0) + size

    def items_of(self, step: str) -> list[bytes]:
        """Return the encoded items that a step has emitted since its last restart."""
        items: list[bytes] = []
        for event in self.events[self._round_first - self.first :]:
            if event.step != step:
                continue
            if event.item is None:
                items.clear()
            else:
                items.append(event.item)
        return items

    def part(self, start: int, most_bytes: int) -> list[EmittedEvent]:
        """Return the events from index `start` on, up to and including the one with which they reach `most_bytes`."""
        start -= self.first
        end = start
        size = 0
        while end < len(self.events) and size < most_bytes:
            event = self.events[end]
            size += OVERHEAD + len(event.item or b"") + len(event.step)
            end += 1
        return self.events[start:end]

    def pages(self, start: int) -> Iterator[tuple[int, bytes]]:
        """Encode the events from index `start` on for the store. Yield each page with the index of its first event."""
        while events := self.part(start, PAGE_BYTES):
            # A page has each step's name once, and its events refer to the names by number.
            names = list(dict.fromkeys(event.step for event in events))
            numbers = {name: number for number, name in enumerate(names)}
            rows = [(numbers[event.step], event.item, event.epoch, event.saved) for event in events]
            yield start, encode([names, rows])
            start += len(events)


def read_page(page: bytes) -> list[EmittedEvent]:
    """Decode a stored page of events."""
    names, rows = decode(page)
    return [EmittedEvent(names[number], item, epoch, saved) for number, item, epoch, saved in rows]


class _ResumePoint(NamedTuple):
    """Where a follower that comes back had got to.

    Attributes:
        epoch: The epoch of the last event that it saw.
        seen: How many events it saw.
        unsaved_tags: The tags of the steps that had unsaved events at that moment.
    """

    epoch: int
    seen: int
    unsaved_tags: list[str]


class Follower:
    """Turns a run's log, read from its beginning, into the events that one follower has not seen yet.

    Attributes:
        index: How many events of the log it has read, including those that it has skipped.
    """

    def __init__(self, run: str, after: object) -> None:
        """Follow the run whose unique id is `run`, from its beginning or after the position `after`.

        Raises:
            ValueError: If `after` is neither None nor a position in this run.
        """
        self.index = 0
        self._checksum_seed = zlib.crc32(run.encode())  # so that a position of another run is refused
        self._resume_point: _ResumePoint | None = None
        """Set while events are skipped, because the follower has seen them before."""
        self._pending_restarts: dict[str, None] = {}
        """The tags of the steps of which the follower has items that a crash has lost. It is an ordered set."""
        self._has_items: dict[str, bool] = {}
        """For each step, whether its last event is an item, rather than a restart."""

        # These describe the last event that was read, and go into its position.
        self._epoch = 0
        self._saved = 0
        self._unsaved_steps: dict[str, int] = {}
        """The steps that had unsaved events, each with the `index` after its latest event."""
        self._unsaved_tags = ""

        if after is not None:
            found = _POSITION.fullmatch(after) if isinstance(after, str) else None
            if found is None or self._with_checksum(found["text"]) != after:
                raise ValueError(
                    "that is not the position of one of this run's events; "
                    "pass a position that following the run has returned"
                )
            unsaved_tags = _split_tags(found["unsaved"])
            self._resume_point = _ResumePoint(int(found["epoch"], 16), int(found["count"], 16), unsaved_tags)
            self._pending_restarts = dict.fromkeys(_split_tags(found["pending"]))

    def skip_to(self, index: int) -> None:
        """Continue at `index` if the follower is behind it, because the events before that have been dropped."""
        self.index = max(self.index, index)

    def read(self, events: Sequence[EmittedEvent]) -> list[FollowerEvent]:
        """Take the next events of the log, and return those to send: the new ones, and restarts for lost items."""
        to_send: list[FollowerEvent] = []
        for event in events:
            point = self._resume_point
            # An event of a later activation is new to the follower, even if it had seen more: a crash has cut the log.
            if point is not None and (self.index >= point.seen or event.epoch > point.epoch):
                self._stop_skipping()
            is_new = self._resume_point is None
            # If the event is a restart itself, the follower needs no other.
            if is_new and self._take_pending_restart(event.step) and event.item is not None:
                to_send.append((self._position(), event.step, None))
            self._advance(event)
            if is_new:
                to_send.append((self._position(), event.step, event.item))
        return to_send

    def finish(self, steps: Iterable[str]) -> list[FollowerEvent]:
        """At the end of a run with these `steps`, return the restarts that the follower still needs.

        They are for the steps of which it saw items that a crash has lost, and which emitted nothing afterwards.
        """
        self._stop_skipping()
        return [
            (self._position(), step, None)
            for step in steps
            if not self._has_items.get(step) and self._take_pending_restart(step)
        ]

    @property
    def may_need_restarts(self) -> bool:
        """Whether `finish` could return a restart. If not, the caller need not read the names of the run's steps."""
        return bool(self._pending_restarts) or self._has_seen_lost_events

    @property
    def _has_seen_lost_events(self) -> bool:
        """Whether the follower had seen more events than were read. If none of those follow, a crash has lost them."""
        return self._resume_point is not None and self.index < self._resume_point.seen

    def _stop_skipping(self) -> None:
        """Treat all further events as new. If a crash has lost some that the follower saw, plan restarts for those."""
        if self._resume_point is not None and self._has_seen_lost_events:
            self._pending_restarts |= dict.fromkeys(self._resume_point.unsaved_tags)
        self._resume_point = None

    def _take_pending_restart(self, step: str) -> bool:
        """Return whether the follower needs a restart of a step, and count that as sent."""
        if not self._pending_restarts:  # the usual case, which needs no hash
            return False
        tag = _tag(step)
        is_pending = tag in self._pending_restarts
        self._pending_restarts.pop(tag, None)
        return is_pending

    def _advance(self, event: EmittedEvent) -> None:
        """Count an event as read, and work out which steps had unsaved events when it was added."""
        # Most events follow one of the same step with no save in between, and leave the tags as they are.
        has_same_tags = event.saved == self._saved and event.step in self._unsaved_steps
        self.index += 1
        self._epoch = event.epoch
        self._has_items[event.step] = event.item is not None
        self._unsaved_steps[event.step] = self.index
        if not has_same_tags:
            self._saved = event.saved
            self._unsaved_steps = {step: index for step, index in self._unsaved_steps.items() if index > event.saved}
            self._unsaved_tags = "".join(map(_tag, self._unsaved_steps))

    def _position(self) -> str:
        """Return the text from which a new `Follower` can continue after the events that were read so far."""
        pending_tags = "".join(self._pending_restarts)
        return self._with_checksum(f"{self._epoch:x}-{self.index:x}-{self._unsaved_tags}-{pending_tags}")

    def _with_checksum(self, text: str) -> str:
        return f"{text}-{zlib.crc32(text.encode(), self._checksum_seed):08x}"


def _tag(step: str) -> str:
    """Return the short hash that stands for a step's name in a position."""
    return digest(step, _TAG_LENGTH)


def _split_tags(tags: str) -> list[str]:
    """Return the single tags of a position, which has them without a separator."""
    return [tags[start : start + _TAG_LENGTH] for start in range(0, len(tags), _TAG_LENGTH)]

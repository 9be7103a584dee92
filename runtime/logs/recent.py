"""`RecentLog`: the lines that one node keeps in memory for ``ringcast logs``.

Lines are numbered in the order of their arrival. A reader asks for those after a number, so the node remembers nothing
about readers, and a gap in the numbers shows what was dropped. An *entry* is one record, or the printed lines that have
arrived together: a flood then costs no work for each line.

Times are those of `boot_time`, so that setting the machine's clock does not disturb the order.
"""

import heapq
import logging
import sys
import threading
from collections import OrderedDict, deque
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple, TypedDict

from ringcast._timing.clock import boot_time, unix_time

KEPT_BYTES = 4 << 20
"""The memory for a node's lines. One origin may use half of it, so that a flood does not displace all others."""

WARNINGS_BYTES = KEPT_BYTES // 4
"""The part in which warnings and errors, such as a job's traceback, are safe from any amount of other lines."""

TEXT_MAX = 1 << 16
"""A longer record is cut, and a longer printed line is broken."""

PAGE_BYTES = 1 << 19
"""An answer ends after about this much."""

# The bytes of the objects around a text, on free-threaded Python, where they are largest. A line counts too, because a
# reader has work with each.
_ENTRY_BYTES = 400
_ORIGIN_BYTES = 1000
_LINE_BYTES = 16

_CLOCK_STEP = 0.01
"""A smaller change between the two clocks, in seconds, is only the time between their readings."""


class LineOrigin(NamedTuple):
    """Where a line has come from. `node` is another one for a record that a task has sent to its submitter."""

    node: str
    actor: str | None = None
    run: str | None = None


class LogRow(TypedDict):
    """An entry in an answer. If it `is_printed`, each line of its text stands for itself."""

    at: float
    level: int
    node: str
    actor: str | None
    run: str | None
    text: str
    is_printed: bool


class LogPage(TypedDict):
    """The answer to a reader.

    Attributes:
        began: Tells this log from that of an earlier process with the same node id.
        now: The time of the answer, on the clock of `LogRow.at`.
        unix_time: The same moment on the machine's clock.
        after: The number after which to continue.
        end: The number of the latest line.
        dropped: How many lines up to `after` were asked for, but are no longer kept.
    """

    began: float
    now: float
    unix_time: float
    after: int
    end: int
    dropped: int
    rows: list[LogRow]


class _Entry(NamedTuple):
    number: int
    """That of its last line."""
    lines: int
    size: int
    at: float
    level: int
    source: _Source
    text: str | None
    """None for a frame of a progress bar that a later entry has replaced."""
    is_printed: bool


@dataclass(slots=True)
class _Source:
    """The numbers of one origin's entries on one shelf, oldest first, and their size."""

    origin: LineOrigin
    shelf: _Shelf
    numbers: deque[int] = field(default_factory=deque[int])
    size: int = 0


@dataclass(slots=True)
class _Shelf:
    """The warnings and errors, or all other entries: by their numbers, with their sources and their size."""

    entries: OrderedDict[int, _Entry] = field(default_factory=OrderedDict[int, _Entry])
    sources: dict[LineOrigin, _Source] = field(default_factory=dict[LineOrigin, _Source])
    size: int = 0


class RecentLog:
    """The latest lines of one node. Any thread may add to it."""

    def __init__(self) -> None:
        """Begin with no lines."""
        self._began = boot_time()
        self._booted_at = unix_time() - self._began
        self._lock = threading.RLock()  # A signal handler or a finalizer may log while its thread has the lock.
        self._warnings = _Shelf()
        self._others = _Shelf()
        self._end = 0

    def add(self, origin: LineOrigin, level: int, text: str, *, is_printed: bool = False) -> int:
        """Keep a record, or printed lines without the end of the last one, and return the entry's number."""
        text = _sendable(shortened(text))
        lines = text.count("\n") + 1 if is_printed else 1
        size = sys.getsizeof(text) + _ENTRY_BYTES + _LINE_BYTES * lines
        shelf = self._warnings if level >= logging.WARNING else self._others
        with self._lock:
            source = shelf.sources.get(origin)
            if source is None:
                source = shelf.sources[origin] = _Source(origin, shelf)
                shelf.size += _size_of(origin)
            self._end += lines
            entry = _Entry(self._end, lines, size, boot_time(), level, source, text, is_printed)
            shelf.entries[entry.number] = entry
            source.numbers.append(entry.number)
            self._grow(source, size)
        return entry.number

    def redraw(self, number: int, text: str | None) -> bool:
        """Replace a printed line with a progress bar's next frame, or hide it. Return False if it is gone."""
        with self._lock:
            entry = self._others.entries.get(number)
            if entry is None:
                return False
            text = text and _sendable(shortened(text))
            growth = sys.getsizeof(text) - sys.getsizeof(entry.text)
            self._others.entries[number] = entry._replace(text=text, size=entry.size + growth)
            self._grow(entry.source, growth)
        return True

    def _grow(self, source: _Source, size: int) -> None:
        """Count further bytes, and drop the oldest entries to make room."""
        source.size += size
        source.shelf.size += size
        while source.size > KEPT_BYTES // 2:
            _drop_oldest_of(source)
        warnings = self._warnings
        others = self._others
        while warnings.size + others.size > KEPT_BYTES:
            shelves = (warnings, others) if warnings.size > WARNINGS_BYTES else (others,)
            oldest = min(next(iter(shelf.entries.values())) for shelf in shelves if shelf.entries)
            _drop_oldest_of(oldest.source)

    def forget(self, actor: str) -> None:
        """Drop the lines of a keyed actor, of its runs, and of the actors that were spawned below it."""
        below = f"(/{actor}/"  # The name of a spawned actor has its path in brackets.
        with self._lock:
            for source in [*self._warnings.sources.values(), *self._others.sources.values()]:
                name = source.origin.actor or ""
                while (name == actor or below in name) and source.numbers:
                    _drop_oldest_of(source)

    def read(
        self, began: float | None, after: int, *, level: int = 0, age: float | None = None, runs: Collection[str] = ()
    ) -> LogPage:
        """Return the next entries that match.

        Args:
            began: That of the reader's last page. If it is another, this log is read from its beginning.
            after: That of the reader's last page.
            level: The lowest level.
            age: The most seconds since an entry has arrived.
            runs: If not empty, the ids of the only runs.
        """
        after = after if began == self._began else 0
        with self._lock:
            end = self._end
            shelves = [list(shelf.entries.values()) for shelf in (self._warnings, self._others) if after < end]
        now = boot_time()
        rows: list[LogRow] = []
        size = 0
        dropped = 0
        for entry in heapq.merge(*shelves):
            if entry.number <= after:
                continue
            if size >= PAGE_BYTES:
                break
            dropped += entry.number - entry.lines - after
            after = entry.number
            is_recent = age is None or now - entry.at <= age
            is_wanted = is_recent and entry.level >= level and (not runs or entry.source.origin.run in runs)
            if is_wanted and entry.text is not None:
                rows.append(_row_of(entry, entry.text))
                size += entry.size
        else:
            dropped += end - after
            after = end
        return {
            "began": self._began,
            "now": now,
            "unix_time": self._unix_time_of(now),
            "after": after,
            "end": end,
            "dropped": dropped,
            "rows": rows,
        }

    def _unix_time_of(self, moment: float) -> float:
        """Convert a time, in the same way for each reader unless the machine's clock is set."""
        booted_at = unix_time() - boot_time()
        if abs(booted_at - self._booted_at) > _CLOCK_STEP:
            self._booted_at = booted_at
        return self._booted_at + moment


def shortened(text: str) -> str:
    """Cut a text to `TEXT_MAX`, in its middle: the end of a traceback matters as much as its beginning."""
    if len(text) <= TEXT_MAX:
        return text
    half = TEXT_MAX // 2 - 50
    return f"{text[:half]} [{len(text) - 2 * half} characters are left out] {text[-half:]}"


def _drop_oldest_of(source: _Source) -> None:
    shelf = source.shelf
    entry = shelf.entries.pop(source.numbers.popleft())
    source.size -= entry.size
    shelf.size -= entry.size
    if not source.numbers:
        del shelf.sources[source.origin]
        shelf.size -= _size_of(source.origin)


def _row_of(entry: _Entry, text: str) -> LogRow:
    node, actor, run = entry.source.origin
    return {
        "at": entry.at,
        "level": entry.level,
        "node": node,
        "actor": actor and _sendable(actor),
        "run": run and _sendable(run),
        "text": text,
        "is_printed": entry.is_printed,
    }


def _size_of(origin: LineOrigin) -> int:
    return _ORIGIN_BYTES + sys.getsizeof(origin.actor) + sys.getsizeof(origin.run)


def _sendable(text: str) -> str:
    """Escape lone surrogates, as in a file's name. One would make the whole answer impossible to encode."""
    return text.encode(errors="backslashreplace").decode()

"""One log of a kept topic as items: ``m`` and an offset for each message, ``c`` and a name for each cursor.

A cursor hands out messages in order. It stops at a message that waits for its backoff, or whose key is that of a
message which a subscriber still holds. A subscriber without a cursor keeps its position itself, and holds nothing.

``f`` and a cursor's name has the latest errors of the messages that hold that cursor up.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .ledger import BATCH_BYTES, Grant, Lane, Ledger, decode, encode

if TYPE_CHECKING:
    from ..items import Items


@dataclass(slots=True)
class _Cursor:
    next: int
    """The first offset that was never handed out."""
    held: dict[str, tuple[str | None, int]] = field(default_factory=dict[str, Any])
    """The ordering key and the tries of each held message, by its item's key."""
    returned: dict[str, tuple[float, int]] = field(default_factory=dict[str, Any])
    """The due time and the tries of each message that was given back."""

    def skip_to(self, first: int) -> int:
        """Skip the messages before the offset `first`, and return their number."""
        expired = [key for key in self.returned if key < _key_of(first)]
        for key in expired:
            del self.returned[key]
        unread = max(first - self.next, 0)
        self.next += unread
        return len(expired) + unread

    def failed(self) -> dict[str, int]:
        """Return the tries of the messages that have failed and are not done, by key."""
        return {key: tries for key, (_, tries) in sorted([*self.held.items(), *self.returned.items()]) if tries}


def _key_of(offset: int) -> str:
    return f"m{offset:016x}"


class LogLedger(Ledger):
    """The decisions of a log's owner. An entry is ``[value, ordering key, seconds to keep]``."""

    def __init__(self, items: Items) -> None:
        super().__init__(items)
        for offset in ("first", "end"):
            self.head.setdefault(offset, 0)
        self._cursors: dict[str, _Cursor] = {}
        self._blocked: set[str] = set()
        """The cursors that wait for a held message with the same ordering key."""
        self._recent: dict[str, bytes] = {}
        """Messages that were recently written or read."""
        self.operations |= {
            "follow": self._follow,
            "cursors": self._names,
            "waiting": self._waiting,
            "failed": self._failed,
            "skip": self._skip,
            "clear": self._clear,
            "delete": self._delete,
        }

    def due(self, lane: Lane, held: Collection[str] = ()) -> float:
        """See `Ledger`."""
        if isinstance(lane, int):
            return 0.0 if lane < self.head["end"] else math.inf
        if (cursor := self._cursors.get(lane)) is None:
            return 0.0
        if lane in self._blocked:
            return math.inf
        return cursor.returned[min(cursor.returned)][0] if cursor.returned else self.due(cursor.next)

    async def command(self, command: str, argument: Any) -> Any:
        """Answer ``subscribe`` with a lane (the given cursor, or the end of the log) and the messages missed."""
        if argument is None:
            return self.head["end"], 0
        if missed := (await self._cursor(argument)).skip_to(self.head["first"]):
            self._save(argument)
        return argument, missed

    async def _follow(self, name: str) -> Any:
        """Subscribe with a cursor that, if it is new, starts at the end of the log."""
        await self._cursor(name, start="end")
        return await self.command("subscribe", name)

    async def _names(self) -> list[str]:
        return [key[1:] async for page in self.items.pages("c") for key, _ in page]

    async def _waiting(self, name: str) -> int:
        """Return the number of kept messages that a cursor has not done."""
        first = self.head["first"]
        end = self.head["end"]
        cursor = await self._find(name) or _Cursor(first)
        return int(end - max(cursor.next, first) + sum(key >= _key_of(first) for key in cursor.held | cursor.returned))

    async def _failed(self, name: str) -> list[list[Any]]:
        """Return the offset, tries, value and error of each message that has failed at a cursor."""
        cursor = await self._find(name) or _Cursor(0)
        errors = await self._errors(name)
        return [
            [offset, tries, (await self._message(offset))[0], errors.get(key, "")]
            for key, tries in cursor.failed().items()
            if (offset := int(key[1:], 16)) >= self.head["first"]
        ]

    async def _skip(self, name: str, offset: int) -> bool:
        """Count a message that has failed at a cursor as done, even while it is tried again."""
        cursor = await self._find(name)
        key = _key_of(offset)
        if cursor is None or key not in cursor.failed():
            return False
        self._revoke([key + name])
        cursor.held.pop(key, None)
        cursor.returned.pop(key, None)
        self._save(name)
        return True

    async def _clear(self, name: str) -> int:
        """Move a cursor to the end of the log, and return the number of messages that it passes."""
        count = await self._waiting(name)
        await self._delete(name)
        await self._follow(name)
        return count

    async def _delete(self, name: str) -> bool:
        if (cursor := await self._find(name)) is None:
            return False
        self._revoke([key + name for key in cursor.held])
        del self._cursors[name]
        self._blocked.discard(name)
        self.items.set(f"c{name}", None)
        self.items.set(f"f{name}", None)
        return True

    async def _errors(self, name: str) -> dict[str, str]:
        found = await self.items.find([f"f{name}"])
        return decode(found[f"f{name}"]) if found else {}

    async def _find(self, name: str) -> _Cursor | None:
        if name not in self._cursors and (found := await self.items.find([f"c{name}"])):
            self._cursors[name] = _Cursor(*decode(found[f"c{name}"]))
        return self._cursors.get(name)

    async def _cursor(self, name: str, start: str = "first") -> _Cursor:
        if await self._find(name) is None:
            self._cursors[name] = _Cursor(self.head[start])
            self._save(name)
        return self._cursors[name]

    def _save(self, name: str) -> None:
        cursor = self._cursors[name]
        self._blocked.discard(name)
        self.items.set(f"c{name}", encode([cursor.next, cursor.held, cursor.returned]))

    async def _message(self, offset: int) -> tuple[bytes, str | None, float]:
        """Return the value, ordering key and expiry time of a message."""
        key = _key_of(offset)
        if (record := self._recent.get(key)) is None:
            page, _ = await self.items.page("m", _key_of(offset - 1) if offset else "")
            record = dict(page)[key]
            self._cache(page)
        value, order, expires = decode(record)
        return value, order, expires

    def _cache(self, messages: list[tuple[str, bytes]]) -> None:
        if len(self._recent) > (2 + len(self._cursors)) * self.items.page_size:
            self._recent.clear()
        self._recent.update(messages)

    async def _add(self, entries: list[Any]) -> int:
        for value, order, keep in entries:
            if self.head["first"] == self.head["end"]:
                self.head["expires"] = self.now + keep
            message = _key_of(self.head["end"]), encode([value, order, self.now + keep])
            self.items.set(*message)
            self._cache([message])
            self.head["end"] += 1
        return len(entries)

    async def _expire(self) -> float:
        for _ in range(4 * self.items.page_size):  # more than one request can add
            if self.head["first"] == self.head["end"]:
                self.items.forget_sizes()
                return math.inf
            if (expires := (await self._message(self.head["first"]))[2]) > self.now:
                return expires
            self.items.set(_key_of(self.head["first"]), None)
            self.head["first"] += 1
        return self.now

    async def _take(self, lane: Lane, held: Collection[str]) -> Grant | None:
        if self.expires <= self.now:
            return None  # the next request deletes more
        if isinstance(lane, int):
            return await self._read(lane)
        cursor = await self._cursor(lane)
        if missed := cursor.skip_to(self.head["first"]):
            self._save(lane)
            return Grant("", [], 0, missed)
        if self.due(lane) > self.now:
            return None
        key = min(cursor.returned, default=_key_of(cursor.next))
        offset = int(key[1:], 16)
        value, order, _ = await self._message(offset)
        if order is not None and any(order == other for other, _ in cursor.held.values()):
            self._blocked.add(lane)
            return None
        _, tries = cursor.returned.pop(key, (0.0, 0))
        cursor.next = max(cursor.next, offset + 1)
        cursor.held[key] = order, tries
        self._save(lane)
        return Grant(key + lane, [value], tries)

    async def _read(self, position: int) -> Grant | None:
        start = max(position, self.head["first"])
        values: list[bytes] = []
        size = 0
        for offset in range(start, min(self.head["end"], start + self.items.page_size)):
            values.append((await self._message(offset))[0])
            if (size := size + len(values[-1])) >= BATCH_BYTES:
                break
        return Grant("", values, 0, start - position) if values or start > position else None

    async def _done(self, key: str, lane: Lane) -> None:
        del (await self._cursor(lane)).held[key.removesuffix(lane)]
        self._save(lane)

    async def _give_back(self, key: str, lane: Lane, failure: tuple[str, float] | None) -> None:
        cursor = await self._cursor(lane)
        key = key.removesuffix(lane)
        _, tries = cursor.held.pop(key)
        cursor.returned[key] = (0.0, tries) if failure is None else (self.now + failure[1], tries + 1)
        self._save(lane)
        if failure is not None:
            errors = await self._errors(lane) | {key: failure[0]}
            self.items.set(f"f{lane}", encode({key: errors[key] for key in cursor.failed() if key in errors}))

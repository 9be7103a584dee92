"""Stores a queue as row items. Only the front is in memory, so length affects neither a put nor a change of owner.

=======================  ==========================================================
key                      value
=======================  ==========================================================
``w`` due time, serial   tries and value of an item that waits or is taken
``f`` due time, serial   tries, value and error of an item that was put aside
``i`` id                 when the id of a put expires
``e`` expiry time, id    nothing; orders the ids for deletion
=======================  ==========================================================
"""

from __future__ import annotations

import math
from bisect import insort
from typing import TYPE_CHECKING, Any

from .ledger import Grant, Lane, Ledger, decode, encode

if TYPE_CHECKING:
    from ..items import Items

ID_KEEP = 86_400.0
"""Seconds for which the id of a put is remembered."""

_DIGITS = 15


def _stamp(time: float) -> str:
    """Return a Unix time as text that sorts like it. It is rounded down to a binary fraction, which is exact."""
    return f"{int(min(time, 1e12) * 2**20):0{_DIGITS}x}"


def _time_of(key: str) -> float:
    return int(key[1 : 1 + _DIGITS], 16) / 2**20


class QueueLedger(Ledger):
    """The decisions of a queue's owner. An entry is ``[value, delay, id, max_waiting]``."""

    def __init__(self, items: Items) -> None:
        """Start with nothing read."""
        super().__init__(items)
        for counter in ("serial", "waiting", "failed"):
            self.head.setdefault(counter, 0)
        self._front: list[tuple[str, bytes]] = []
        """All waiting items up to the key `_read_to`, sorted."""
        self._read_to: str | None = "w" if self.head["waiting"] else None
        """None if `_front` is the whole queue."""

    def has_room(self, entry: Any) -> bool:
        """See `Ledger`."""
        return entry[3] is None or bool(self.head["waiting"] < entry[3])

    def due(self, lane: Lane) -> float:
        """See `Ledger`."""
        if self._front:
            return _time_of(self._front[0][0])
        return math.inf if self._read_to is None else 0.0

    async def command(self, verb: str, argument: Any) -> Any:
        """Answer ``waiting``, ``failed`` (a page after a key), ``retry`` and ``drop`` (of an id)."""
        if verb == "waiting":
            return self.head["waiting"]
        if verb == "failed":
            page, after = await self.items.page("f", argument)
            return [[key[1:], *decode(record)] for key, record in page], after
        key = f"f{argument}"
        if not (found := await self.items.find([key])):
            return False
        self.items.set(key, None)
        self.head["failed"] -= 1
        if verb == "retry":
            self._append(decode(found[key])[1], 0, 0.0)
        return True

    async def _add(self, entries: list[Any]) -> int:
        ids = await self.items.find([f"i{entry[2]}" for entry in entries if entry[2] is not None])
        for count, entry in enumerate(entries):
            value, delay, id, _ = entry
            known = None if id is None else ids.get(f"i{id}")
            if known is not None and decode(known) > self.now:
                continue
            if not self.has_room(entry):
                return count
            if known is not None:
                self.items.set(f"e{_stamp(decode(known))}{id}", None)
            if id is not None:
                ids[f"i{id}"] = self._remember(id)
            self._append(value, 0, delay)
        return len(entries)

    def _remember(self, id: str) -> bytes:
        expires = self.now + ID_KEEP
        record = encode(expires)
        self.items.set(f"i{id}", record)
        self.items.set(f"e{_stamp(expires)}{id}", b"")
        self.head["expires"] = min(self.expires, expires)
        return record

    async def _expire(self) -> float:
        page, after = await self.items.page("e")
        for key, _ in page:
            if _time_of(key) > self.now:
                return max(_time_of(key), self.now + 1.0)  # not a read for each id; `_add` checks the exact time
            self.items.set(key, None)
            self.items.set(f"i{key[1 + _DIGITS :]}", None)
        return math.inf if after is None else self.now

    def _append(self, value: bytes, tries: int, delay: float) -> None:
        self.head["serial"] += 1
        key, record = f"w{_stamp(self.now + delay)}{self.head['serial']:012x}", encode([tries, value])
        self.items.set(key, record)
        self._offer(key, record)

    def _offer(self, key: str, record: bytes) -> None:
        self.head["waiting"] += 1
        if self._read_to is None or key <= self._read_to:
            insort(self._front, (key, record))
            if len(self._front) > (size := self.items.page_size):
                del self._front[size:]
                self._read_to = self._front[-1][0]

    async def _take(self, lane: Lane) -> Grant | None:
        while not self._front and self._read_to is not None:
            page, self._read_to = await self.items.page("w", self._read_to)
            taken = {key for account in self.accounts.values() for key in account.held}
            self._front = [item for item in page if item[0] not in taken]
        if self.due(lane) > self.now:
            return None
        key, record = self._front.pop(0)
        self.head["waiting"] -= 1
        tries, value = decode(record)
        return Grant(key, [value], tries)

    async def _done(self, key: str, lane: Lane) -> None:
        self.items.set(key, None)

    async def _give_back(self, key: str, lane: Lane, failure: tuple[str, float] | None) -> None:
        record = (await self.items.find([key]))[key]
        if failure is None:
            self._offer(key, record)
            return
        (tries, value), (error, backoff) = decode(record), failure
        self.items.set(key, None)
        if tries + 1 >= lane:
            self.items.set(f"f{key[1:]}", encode([tries + 1, value, error]))
            self.head["failed"] += 1
        else:  # without a backoff it keeps its place; the new key keeps a repeated result from counting twice
            self._append(value, tries + 1, backoff or _time_of(key) - self.now)

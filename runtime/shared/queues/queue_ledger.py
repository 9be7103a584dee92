"""Stores a queue as row items. Only the front is in memory, so length affects neither a put nor a change of owner.

=======================  ==========================================================
key                      value
=======================  ==========================================================
``w`` place              tries and value of an item that waits or is taken
``f`` place              tries, value and error of an item that was put aside
``i`` id                 when the id of a put expires
``e`` expiry time, id    nothing; orders the ids for deletion
``y`` tag, serial        the key of an item that was put with an id
``c``                    the `Counts`, which can be read without the owner
=======================  ==========================================================

A *place* is the due time and a serial number. The *tag*, a digest of the put's id, follows if there is one, and then
the marks of an item whose taker was lost.

One item can kill the process that handles it, and the items beside it with it. So an item that was lost twice, or has
one try left, is *isolated*: a node gets one such item at a time. Only a loss in isolation uses up the last try.
"""

from __future__ import annotations

import hashlib
import math
from bisect import bisect_left, insort
from collections.abc import Collection
from functools import partial
from typing import TYPE_CHECKING, Any

from .inventory import COUNTS_KEY, Counts
from .ledger import POSTPONED, Grant, Lane, Ledger, decode, encode

if TYPE_CHECKING:
    from ..items import Items

ID_KEEP = 86_400.0
"""Seconds for which the id of a put is remembered."""

_DIGITS = 15
_SERIAL = slice(1 + _DIGITS, 1 + _DIGITS + 12)
_LOST = "x"
_ISOLATED = "xx"


def _stamp(time: float) -> str:
    """Return a Unix time as text that sorts like it. It is rounded down to a binary fraction, which is exact."""
    return f"{int(min(time, 1e12) * 2**20):0{_DIGITS}x}"


def _time_of(key: str) -> float:
    return int(key[1 : 1 + _DIGITS], 16) / 2**20


def is_isolated(key: str) -> bool:
    """Return whether an item must not run beside another of its kind."""
    return key.endswith(_ISOLATED)


def _tag_for(id: str) -> str:
    return hashlib.blake2b(id.encode(), digest_size=10).hexdigest()


def _tag_of(key: str) -> str:
    return key[_SERIAL.stop :].rstrip(_LOST)


class QueueLedger(Ledger):
    """The decisions of a queue's owner. An entry is ``[value, delay, id, max_waiting]``."""

    def __init__(self, items: Items) -> None:
        super().__init__(items)
        for counter in ("serial", "waiting", "failed"):
            self.head.setdefault(counter, 0)
        self._front: list[tuple[str, bytes]] = []
        """All waiting items up to the key `_read_to`, sorted."""
        self._read_to: str | None = "w" if self.head["waiting"] else None
        """None if `_front` is the whole queue."""
        self.is_deleted = False
        """Whether `Queue.delete` has ended, and nothing was added since."""
        self._stored_counts: Counts | None = None
        self.operations |= {
            "cancel": self._cancel,
            "clear": self._clear,
            "deleted": self._note_deleted,
            "retry": partial(self._retry_or_drop, "retry"),
            "drop": partial(self._retry_or_drop, "drop"),
        }

    @property
    def counts(self) -> Counts:
        """The numbers of items."""
        taken = sum(len(account.held) for account in self.accounts.values())
        return Counts(self.head["waiting"], taken, self.head["failed"])

    async def load(self) -> None:
        """See `Ledger`."""
        await super().load()
        found = await self.items.find([COUNTS_KEY])
        self._stored_counts = Counts(*decode(found[COUNTS_KEY])) if found else Counts()

    async def commit(self) -> None:
        """Write the changes, and the counts with them."""
        if (counts := self.counts) != self._stored_counts:
            self._stored_counts = counts
            self.items.set(COUNTS_KEY, encode(counts) if any(counts) else None)
            if not any(counts):
                self.items.forget_sizes()
        await super().commit()

    def has_room(self, entry: Any) -> bool:
        """See `Ledger`."""
        return entry[3] is None or bool(self.head["waiting"] < entry[3])

    def due(self, lane: Lane, held: Collection[str] = ()) -> float:
        """See `Ledger`."""
        if (index := self._first_for(held)) is not None:
            return _time_of(self._front[index][0])
        return math.inf if self._front or self._read_to is None else 0.0

    def _first_for(self, held: Collection[str]) -> int | None:
        """Return the index in the front of the first item that a node which holds `held` may get."""
        if not self._front:
            return None
        if not is_isolated(self._front[0][0]) or not any(map(is_isolated, held)):
            return 0
        return next((index for index, (key, _) in enumerate(self._front) if not is_isolated(key)), None)

    async def command(self, command: str, argument: Any) -> Any:
        """Answer ``waiting``, ``failed`` (a page after a key), ``retry`` and ``drop`` (of an id)."""
        if command == "waiting":
            return self.head["waiting"]
        if command == "failed":
            page, after = await self.items.page("f", argument)
            return [[key[1:], *decode(record)] for key, record in page], after
        return bool((await self._retry_or_drop(command, [argument]))[0])

    async def _retry_or_drop(self, command: str, ids: list[str]) -> tuple[list[str], int]:
        """Retry or drop up to a page of failed items. Return the ids that were found, and how many were looked at."""
        keys = [f"f{id}" for id in ids[: self.items.page_size]]
        found = await self.items.find(keys)
        for key in sorted(found):
            self.items.set(key, None)
            self.head["failed"] -= 1
            if command == "retry":
                self._append(decode(found[key])[1], 0, 0.0, _tag_of(key))
        return [key[1:] for key in sorted(found)], len(keys)

    async def _cancel(self, id: str) -> bool:
        """Delete the waiting items that were put with an id, and forget the id if there was one."""
        page, _ = await self.items.page(f"y{_tag_for(id)}")
        taken = self._taken()
        keys = [key for _, value in page if (key := value.decode()) not in taken]
        found = await self.items.find(keys)  # an owner of an earlier release leaves the index behind
        for key in found:
            self._delete_waiting(key)
        if found and (known := await self.items.find([f"i{id}"])):
            self.items.set(f"i{id}", None)
            self.items.set(f"e{_stamp(decode(known[f'i{id}']))}{id}", None)
        return bool(found)

    async def _clear(self, what: str, start: tuple[str, int] | None) -> tuple[int, tuple[str, int] | None]:
        """Delete a page of ``waiting``, ``unfinished`` (waiting or taken) or ``failed`` items, or of ``ids``.

        Items that are added after the first page stay, so that the clearing of a busy queue ends.

        Returns:
            The number of deleted items, and the `start` of the next page or None.
        """
        after, last = start or ("", self.head["serial"])
        page, following = await self.items.page({"failed": "f", "ids": "e"}.get(what, "w"), after)
        keys = [key for key, _ in page if what == "ids" or int(key[_SERIAL], 16) <= last]
        taken = self._taken()
        if what == "waiting":
            keys = [key for key in keys if key not in taken]
        self._revoke(keys)
        for key in keys:
            if what == "ids":
                self._forget_id(key)
            elif what == "failed":
                self.items.set(key, None)
                self.head["failed"] -= 1
            elif key in taken:
                self._delete(key)
            else:
                self._delete_waiting(key)
        return 0 if what == "ids" else len(keys), None if following is None else (following, last)

    async def _note_deleted(self) -> None:
        self.is_deleted = not any(self.counts)

    def _taken(self) -> set[str]:
        return {key for account in self.accounts.values() for key in account.held}

    def _delete(self, key: str) -> None:
        """Delete an item that is not waiting."""
        self.items.set(key, None)
        if tag := _tag_of(key):
            self.items.set(f"y{tag}{key[_SERIAL]}", None)

    def _delete_waiting(self, key: str) -> None:
        self._delete(key)
        self.head["waiting"] -= 1
        index = bisect_left(self._front, (key, b""))
        if index < len(self._front) and self._front[index][0] == key:
            del self._front[index]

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
            self._append(value, 0, delay, "" if id is None else _tag_for(id))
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
            self._forget_id(key)
        return math.inf if after is None else self.now

    def _forget_id(self, expiry_key: str) -> None:
        self.items.set(expiry_key, None)
        self.items.set(f"i{expiry_key[1 + _DIGITS :]}", None)

    def _append(self, value: bytes, tries: int, delay: float, tag: str, mark: str = "") -> None:
        self.head["serial"] += 1
        self.is_deleted = False
        key = f"w{_stamp(self.now + delay)}{self.head['serial']:012x}{tag}{mark}"
        record = encode([tries, value])
        self.items.set(key, record)
        if tag:
            self.items.set(f"y{tag}{key[_SERIAL]}", key.encode())
        self._offer(key, record)

    def _offer(self, key: str, record: bytes) -> None:
        self.head["waiting"] += 1
        if self._read_to is None or key <= self._read_to:
            insort(self._front, (key, record))
            if len(self._front) > (size := self.items.page_size):
                del self._front[size:]
                self._read_to = self._front[-1][0]

    async def _take(self, lane: Lane, held: Collection[str]) -> Grant | None:
        while not self._front and self._read_to is not None:
            page, self._read_to = await self.items.page("w", self._read_to)
            taken = self._taken()
            self._front = [item for item in page if item[0] not in taken]
        index = self._first_for(held)
        if index is None or _time_of(self._front[index][0]) > self.now:
            return None
        key, record = self._front.pop(index)
        self.head["waiting"] -= 1
        tries, value = decode(record)
        return Grant(key, [value], tries)

    async def _done(self, key: str, lane: Lane) -> None:
        self._delete(key)

    async def _give_back(self, key: str, lane: Lane, failure: tuple[str, float] | None) -> None:
        record = (await self.items.find([key]))[key]
        if failure is None:
            self._offer(key, record)
            return
        (tries, value) = decode(record)
        (error, backoff) = failure
        if error.startswith(POSTPONED):
            self._move(key, value, tries, backoff, key[len(key.rstrip(_LOST)) :])
        elif tries + 1 >= lane:
            self._put_aside(key, value, tries + 1, error)
        else:
            self._move(key, value, tries + 1, backoff)

    async def _lose(self, key: str, lane: Lane, error: str, *, is_alone: bool) -> None:
        tries, value = decode((await self.items.find([key]))[key])
        if tries + 1 >= lane and (is_alone or is_isolated(key)):
            self._put_aside(key, value, tries + 1, error)
        else:
            mark = _ISOLATED if key.endswith(_LOST) or tries + 2 >= lane else _LOST
            self._move(key, value, min(tries + 1, lane - 1), 0.0, mark)

    def _move(self, key: str, value: bytes, tries: int, backoff: float, mark: str = "") -> None:
        """Queue a taken item again. Without a backoff it keeps its turn. The new key voids a repeated result."""
        self._delete(key)
        self._append(value, tries, backoff or _time_of(key) - self.now, _tag_of(key), mark)

    def _put_aside(self, key: str, value: bytes, tries: int, error: str) -> None:
        self._delete(key)
        self.items.set(f"f{key[1:].rstrip(_LOST)}", encode([tries, value, error]))
        self.head["failed"] += 1

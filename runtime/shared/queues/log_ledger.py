"""Stores one log of a kept topic as records.

===================  ===============================================================
key                  value
===================  ===============================================================
``m`` offset         a message: its value, ordering key and expiry time
``c`` cursor's name  the cursor's position, and the messages that it has not finished
``f`` cursor's name  the latest errors of the messages that block that cursor
===================  ===============================================================

The head has the offsets of the ``first`` retained message, and of the ``end``, where the next one will be added.

A cursor hands out messages in order. It stops at a message that waits for its backoff, or whose ordering key is that of
a message which a subscriber still holds. A subscriber without a cursor keeps its position itself, and holds nothing.
"""

import math
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..items import Items
from .ledger import BATCH_BYTES, ConsumerGroup, FailedTry, Grant, Ledger, decode, encode

_MESSAGE_PREFIX = "m"
_CURSOR_PREFIX = "c"
_ERRORS_PREFIX = "f"

_EXPIRY_PAGES = 4
"""The pages of expired messages that one request deletes. That is more than it can add, so deletion keeps up."""


class _Message(NamedTuple):
    """A stored message. Those with the same ordering key, as in ``publish(…, key=…)``, are handled one at a time."""

    value: bytes
    ordering_key: str | None
    expires_at: float


@dataclass(slots=True)
class _Cursor:
    """A cursor's progress in one log. A message before `next_offset` is finished unless it is held or requeued.

    Attributes:
        next_offset: The first offset that was never handed out.
        held: The ordering key and the failed tries of each message that a subscriber holds, by its record's key.
        requeued: The due time and the failed tries of each message that must be delivered again, by its record's key.
    """

    next_offset: int
    held: dict[str, tuple[str | None, int]] = field(default_factory=dict[str, Any])
    requeued: dict[str, tuple[float, int]] = field(default_factory=dict[str, Any])

    def skip_expired(self, first_retained: int) -> int:
        """Skip the messages that expired before they were handled, and return how many the subscribers have missed."""
        expired = [key for key in self.requeued if key < _message_key(first_retained)]
        for key in expired:
            del self.requeued[key]
        unread = max(first_retained - self.next_offset, 0)
        self.next_offset += unread
        return len(expired) + unread

    def failed_tries(self) -> dict[str, int]:
        """Return the number of tries of each unfinished message that has failed, by its record's key, oldest first."""
        unfinished = sorted([*self.held.items(), *self.requeued.items()])
        return {key: tries for key, (_, tries) in unfinished if tries > 0}

    def holds_ordering_key(self, ordering_key: str) -> bool:
        """Return whether a subscriber is handling a message with this ordering key, so that the next one must wait."""
        return any(ordering_key == held_key for held_key, _ in self.held.values())


def _message_key(offset: int) -> str:
    """Return the key of a message's record. It has a fixed width, so that keys sort like offsets."""
    return f"{_MESSAGE_PREFIX}{offset:016x}"


def _offset_in(message_key: str) -> int:
    """Return a message's offset in the log, given the key of its record."""
    return int(message_key.removeprefix(_MESSAGE_PREFIX), 16)


def _grant_key(message_key: str, cursor_name: str) -> str:
    """Return the key under which a node holds a message. One node may hold the same message for several cursors."""
    return message_key + cursor_name


def _message_key_in(grant_key: str, cursor_name: str) -> str:
    """Return the key of a held message's record. A grant's key is that key followed by the cursor's name."""
    return grant_key.removesuffix(cursor_name)


class LogLedger(Ledger):
    """The state of one log of a kept topic.

    An entry is ``[value, ordering key, seconds to keep]``. A group is a cursor's name, or the next offset of a
    subscriber without a cursor.
    """

    def __init__(self, records: Items) -> None:
        super().__init__(records)
        for offset in ("first", "end"):
            self.head.setdefault(offset, 0)
        self._cursors: dict[str, _Cursor] = {}
        """The cursors that were loaded so far, by name."""
        self._blocked_cursors: set[str] = set()
        """The cursors whose next message waits for a held one with the same ordering key."""
        self._message_cache: dict[str, bytes] = {}
        """The records of the messages that were recently written or read."""
        self.operations |= {
            "follow": self._subscribe_at_end,
            "cursors": self._cursor_names,
            "waiting": self._count_unacknowledged,
            "failed": self._failed_messages,
            "skip": self._skip_failed,
            "clear": self._skip_to_end,
            "delete": self._delete_cursor,
        }

    # ---- messages --------------------------------------------------------------------------------

    @property
    def _is_empty(self) -> bool:
        """Whether the log retains no message."""
        return bool(self.head["first"] == self.head["end"])

    async def _add_entries(self, entries: list[Any]) -> int:
        """Append published messages to the log, and return their number. A log is never full."""
        for value, ordering_key, keep_seconds in entries:
            expires_at = self.now + keep_seconds
            if self._is_empty:  # Messages are deleted in order, so only the oldest determines the next expiry.
                self.head["expires"] = expires_at
            key = _message_key(self.head["end"])
            record = encode([value, ordering_key, expires_at])
            self.records.set(key, record)
            self._cache_messages([(key, record)])
            self.head["end"] += 1
        return len(entries)

    async def _read_message(self, offset: int) -> _Message:
        """Return a retained message. A cache miss reads a whole page from there, because messages are read in order."""
        key = _message_key(offset)
        record = self._message_cache.get(key)
        if record is None:
            previous_key = _message_key(offset - 1) if offset else ""
            page, _ = await self.records.page(_MESSAGE_PREFIX, after=previous_key)
            record = dict(page)[key]
            self._cache_messages(page)
        return _Message(*decode(record))

    def _cache_messages(self, messages: list[tuple[str, bytes]]) -> None:
        """Keep messages in memory, to save reads from the store. A cache that is over its limit is emptied first."""
        max_pages = len(self._cursors) + 2  # each cursor may be reading a different page
        if len(self._message_cache) > max_pages * self.records.page_size:
            self._message_cache.clear()
        self._message_cache.update(messages)

    async def _delete_expired(self) -> float:
        """Delete a limited number of expired messages from the start of the log, and return when to do so again."""
        for _ in range(_EXPIRY_PAGES * self.records.page_size):
            if self._is_empty:
                self.records.forget_sizes()  # No large message is left, so reads can use full pages again.
                return math.inf
            oldest = await self._read_message(self.head["first"])
            if oldest.expires_at > self.now:
                return oldest.expires_at
            self.records.set(_message_key(self.head["first"]), None)
            self.head["first"] += 1
        return self.now  # More may have expired, so the next request continues.

    # ---- cursors ---------------------------------------------------------------------------------

    async def _find_cursor(self, name: str) -> _Cursor | None:
        """Return a cursor, which is loaded from the store on first use, or None if it does not exist."""
        if name not in self._cursors:
            key = _CURSOR_PREFIX + name
            found = await self.records.find([key])
            if found:
                self._cursors[name] = _Cursor(*decode(found[key]))
        return self._cursors.get(name)

    async def _open_cursor(self, name: str, *, starts_at_end: bool = False) -> _Cursor:
        """Return a cursor. If it does not exist, create it at the oldest retained message, or at the end of the log."""
        if await self._find_cursor(name) is None:
            offset = self.head["end"] if starts_at_end else self.head["first"]
            self._cursors[name] = _Cursor(offset)
            self._save_cursor(name)
        return self._cursors[name]

    def _save_cursor(self, name: str) -> None:
        """Include a changed cursor in the next commit."""
        cursor = self._cursors[name]
        self._blocked_cursors.discard(name)  # The change may have freed the ordering key for which it waited.
        self.records.set(_CURSOR_PREFIX + name, encode([cursor.next_offset, cursor.held, cursor.requeued]))

    async def _read_errors(self, cursor_name: str) -> dict[str, str]:
        """Return the latest error of each message that has failed at a cursor, by the key of the message's record."""
        key = _ERRORS_PREFIX + cursor_name
        found = await self.records.find([key])
        return decode(found[key]) if found else {}

    # ---- handing messages out --------------------------------------------------------------------

    def next_due(self, group: ConsumerGroup, held: Collection[str] = ()) -> float:
        """Return when a subscriber should next ask for a message: 0 for at once, infinity for after the next change."""
        if isinstance(group, int):  # the offset of a subscriber without a cursor
            next_offset = group
        else:
            cursor = self._cursors.get(group)
            if cursor is None:  # It is not loaded, so it may well have messages.
                return 0.0
            if group in self._blocked_cursors:  # It waits for the result of a message with the same ordering key.
                return math.inf
            if cursor.requeued:  # No message may overtake the oldest requeued one.
                due_at, _tries = cursor.requeued[min(cursor.requeued)]
                return due_at
            next_offset = cursor.next_offset
        return 0.0 if next_offset < self.head["end"] else math.inf

    async def _next_grant(self, group: ConsumerGroup, held: Collection[str]) -> Grant | None:
        """Hand out a cursor's next message, or a batch to a subscriber without a cursor. None if nothing is due."""
        if self.next_expiry <= self.now:
            return None  # Expired messages are left, which must not be delivered. The next request deletes more.
        if isinstance(group, int):
            return await self._grant_from_offset(group)
        return await self._grant_from_cursor(group)

    async def _grant_from_cursor(self, name: str) -> Grant | None:
        """Hand out a cursor's next message and record it as held. Return None if there is none, or it must wait."""
        cursor = await self._open_cursor(name)
        missed = cursor.skip_expired(self.head["first"])
        if missed:  # Report the gap first, in a grant without a message.
            self._save_cursor(name)
            return Grant(key="", values=[], missed=missed)
        if self.next_due(name) > self.now:
            return None

        # Requeued messages are older than all unread ones, and so come first.
        key = min(cursor.requeued, default=_message_key(cursor.next_offset))
        offset = _offset_in(key)
        message = await self._read_message(offset)
        if message.ordering_key is not None and cursor.holds_ordering_key(message.ordering_key):
            self._blocked_cursors.add(name)  # Messages with the same ordering key are handled one at a time.
            return None

        _due_at, tries = cursor.requeued.pop(key, (0.0, 0))
        cursor.next_offset = max(cursor.next_offset, offset + 1)
        cursor.held[key] = (message.ordering_key, tries)
        self._save_cursor(name)
        return Grant(_grant_key(key, name), [message.value], tries)

    async def _grant_from_offset(self, next_offset: int) -> Grant | None:
        """Return a batch of messages for a subscriber without a cursor, or None if it has read them all.

        Such a subscriber keeps its position itself and reports no results, so this stores nothing.
        """
        start = max(next_offset, self.head["first"])
        stop = min(self.head["end"], start + self.records.page_size)
        missed = start - next_offset  # these expired before the subscriber read them
        values: list[bytes] = []
        batch_bytes = 0
        for offset in range(start, stop):
            message = await self._read_message(offset)
            values.append(message.value)
            batch_bytes += len(message.value)
            if batch_bytes >= BATCH_BYTES:
                break
        if not values and not missed:
            return None
        return Grant(key="", values=values, missed=missed)

    # ---- results ---------------------------------------------------------------------------------

    async def _acknowledge(self, key: str, group: ConsumerGroup) -> None:
        """Record that a cursor has finished a message. The message stays in the log for the other subscribers."""
        cursor_name: str = group
        cursor = await self._open_cursor(cursor_name)
        del cursor.held[_message_key_in(key, cursor_name)]
        self._save_cursor(cursor_name)

    async def _requeue(self, key: str, group: ConsumerGroup, failure: FailedTry | None) -> None:
        """Make a cursor deliver a held message again: at once, or after the backoff of a `failure`.

        A topic has no limit on tries. The message blocks the cursor until it succeeds, is skipped, or expires.
        """
        cursor_name: str = group
        cursor = await self._open_cursor(cursor_name)
        message_key = _message_key_in(key, cursor_name)
        _ordering_key, tries = cursor.held.pop(message_key)
        if failure is None:
            cursor.requeued[message_key] = (0.0, tries)
        else:
            cursor.requeued[message_key] = (self.now + failure.backoff, tries + 1)
        self._save_cursor(cursor_name)
        if failure is not None:
            await self._save_error(cursor_name, message_key, failure.error)

    async def _save_error(self, cursor_name: str, message_key: str, error: str) -> None:
        """Store a message's latest error for `Cursor.failed`, and drop the errors of messages that have finished."""
        errors = await self._read_errors(cursor_name)
        errors[message_key] = error
        still_failing = self._cursors[cursor_name].failed_tries()
        current_errors = {key: errors[key] for key in still_failing if key in errors}
        self.records.set(_ERRORS_PREFIX + cursor_name, encode(current_errors))

    # ---- commands and operations -----------------------------------------------------------------

    async def command(self, command: str, argument: Any) -> Any:
        """Run ``subscribe``, a log's only command. Its argument is the name of the subscriber's cursor, or None."""
        return await self._subscribe(argument)

    async def _subscribe(self, cursor_name: str | None) -> tuple[ConsumerGroup, int]:
        """Return the group with which a new subscriber asks for messages, and how many have expired unread."""
        if cursor_name is None:  # Without a cursor, it gets only the messages that are published from now on.
            return self.head["end"], 0
        cursor = await self._open_cursor(cursor_name)
        missed = cursor.skip_expired(self.head["first"])
        if missed:
            self._save_cursor(cursor_name)
        return cursor_name, missed

    async def _subscribe_at_end(self, cursor_name: str) -> tuple[ConsumerGroup, int]:
        """Subscribe with a cursor that, if it is new, gets only future messages. An existing one keeps its position."""
        await self._open_cursor(cursor_name, starts_at_end=True)
        return await self._subscribe(cursor_name)

    async def _cursor_names(self) -> list[str]:
        """Return the names of all stored cursors, for `Topic.cursors`."""
        names: list[str] = []
        async for page in self.records.pages(_CURSOR_PREFIX):
            names += [key.removeprefix(_CURSOR_PREFIX) for key, _ in page]
        return names

    async def _count_unacknowledged(self, cursor_name: str) -> int:
        """Return the number of retained messages that a cursor has yet to finish: all, if it does not exist."""
        first: int = self.head["first"]
        end: int = self.head["end"]
        cursor = await self._find_cursor(cursor_name) or _Cursor(next_offset=first)
        unread = end - max(cursor.next_offset, first)
        unfinished = [key for key in cursor.held | cursor.requeued if _offset_in(key) >= first]
        return unread + len(unfinished)

    async def _failed_messages(self, cursor_name: str) -> list[list[Any]]:
        """Return the offset, tries, value and error of each failing message of a cursor, for `Cursor.failed`."""
        cursor = await self._find_cursor(cursor_name) or _Cursor(next_offset=0)
        errors = await self._read_errors(cursor_name)
        failed: list[list[Any]] = []
        for key, tries in cursor.failed_tries().items():
            offset = _offset_in(key)
            if offset >= self.head["first"]:  # Otherwise it has expired, and the cursor has not noticed yet.
                message = await self._read_message(offset)
                failed.append([offset, tries, message.value, errors.get(key, "")])
        return failed

    async def _skip_failed(self, cursor_name: str, offset: int) -> bool:
        """Unblock a cursor by counting a failing message as finished. Return False if that message is not failing."""
        cursor = await self._find_cursor(cursor_name)
        key = _message_key(offset)
        if cursor is None or key not in cursor.failed_tries():
            return False
        self._revoke_grants([_grant_key(key, cursor_name)])  # a subscriber may be retrying it right now
        cursor.held.pop(key, None)
        cursor.requeued.pop(key, None)
        self._save_cursor(cursor_name)
        return True

    async def _skip_to_end(self, cursor_name: str) -> int:
        """Discard a cursor's backlog by recreating it at the end of the log. Return the number of skipped messages."""
        skipped = await self._count_unacknowledged(cursor_name)
        await self._delete_cursor(cursor_name)
        await self._subscribe_at_end(cursor_name)
        return skipped

    async def _delete_cursor(self, name: str) -> bool:
        """Delete a cursor and its errors, and return whether it existed. Results for its held messages are ignored."""
        cursor = await self._find_cursor(name)
        if cursor is None:
            return False
        self._revoke_grants([_grant_key(key, name) for key in cursor.held])
        del self._cursors[name]
        self._blocked_cursors.discard(name)
        self.records.set(_CURSOR_PREFIX + name, None)
        self.records.set(_ERRORS_PREFIX + name, None)
        return True

"""Stores a queue as records. Only the front is in memory, so length affects neither a put nor a change of owner.

=======================  ======================================================================
key                      value
=======================  ======================================================================
``w`` place              the tries and the value of an item that is waiting or held
``f`` place              the tries, the value and the error of a dead-lettered item
``i`` id                 when a deduplication id, as in ``put(item, id=…)``, expires
``e`` expiry time, id    nothing; sorts the ids by expiry, for their deletion
``y`` id hash, serial    the key of an item that was put with an id; the index for `Queue.cancel`
``c``                    the `Counts`, which can be read without the owner
=======================  ======================================================================

A *place* is the due time and a serial number, so items sort in the order of delivery. The hash of the deduplication id
follows if there is one, and then a *crash mark* if a node was lost while it held the item.

The head has the last ``serial`` number, and the numbers of ``waiting`` and ``failed`` items.

One item can kill the process that handles it, and so interrupt the other items there. An item that was lost twice, or
has one try left after a loss, is therefore isolated: a node gets one such item at a time. A loss uses up the last try
only if the item was isolated, or the only one that its node held.
"""

import hashlib
import math
from bisect import bisect_left, insort
from collections.abc import Collection
from functools import partial
from typing import Any, NamedTuple

from ..items import Items
from .inventory import COUNTS_KEY, Counts
from .ledger import POSTPONED, ConsumerGroup, FailedTry, Grant, Ledger, decode, encode

ID_KEEP = 86_400.0
"""Seconds for which a deduplication id is remembered."""

_ITEM_PREFIX = "w"
_FAILED_PREFIX = "f"
_ID_PREFIX = "i"
_EXPIRY_PREFIX = "e"
_CANCEL_INDEX_PREFIX = "y"

# The hexadecimal fields that follow a key's prefix.
_TIME_DIGITS = 15
_SERIAL_DIGITS = 12
_TIME_FIELD = slice(1, 1 + _TIME_DIGITS)
_SERIAL_FIELD = slice(_TIME_FIELD.stop, _TIME_FIELD.stop + _SERIAL_DIGITS)

_TICKS_PER_SECOND = 2**20
"""The resolution of the time in a key. It is a power of two, so that converting a key's time back is exact."""

_TIME_MAX = 1e12
"""The Unix time to which later ones are lowered, so that they fit into a key."""

# The crash marks at the end of an item's key. No hexadecimal field can be mistaken for one.
_LOST_MARK = "x"
_ISOLATED_MARK = "xx"


class QueueItemEntry(NamedTuple):
    """A new item with the options of its put. It is sent as a plain list.

    Attributes:
        value: The encoded item.
        delay: The seconds until it is due.
        id: Its deduplication id, if any.
        max_waiting: The number of waiting items at which the queue is full for this put, if any.
    """

    value: bytes
    delay: float
    id: str | None
    max_waiting: int | None


class _WaitingItem(NamedTuple):
    """A waiting item in memory. These sort by key, and so in the order of delivery."""

    key: str
    record: bytes


def _sortable_time(time: float) -> str:
    """Return a Unix time, rounded down, as text of a fixed width, so that keys sort by it."""
    ticks = int(min(time, _TIME_MAX) * _TICKS_PER_SECOND)
    return f"{ticks:0{_TIME_DIGITS}x}"


def _time_in(key: str) -> float:
    """Return the Unix time in a key: when an item is due, or when a deduplication id expires."""
    return int(key[_TIME_FIELD], 16) / _TICKS_PER_SECOND


def _hash_id(id: str) -> str:
    """Return the short hash that stands for a deduplication id in an item's key, and in the index for cancelling."""
    return hashlib.blake2b(id.encode(), digest_size=10).hexdigest()


def _id_hash_in(key: str) -> str:
    """Return the hash of the deduplication id in an item's key. It is empty if the item was put without an id."""
    return _without_crash_mark(key)[_SERIAL_FIELD.stop :]


def _without_crash_mark(key: str) -> str:
    """Return an item's key without the suffix which says that a node was lost while it held the item."""
    return key.rstrip(_LOST_MARK)


def is_isolated(key: str) -> bool:
    """Return whether an item is suspected of crashing nodes, and so must not run beside another suspect."""
    return key.endswith(_ISOLATED_MARK)


def _cancel_index_key(item_key: str) -> str:
    """Return the key of the record through which `Queue.cancel` finds an item by its deduplication id."""
    return _CANCEL_INDEX_PREFIX + _id_hash_in(item_key) + item_key[_SERIAL_FIELD]


def _expiry_key(id: str, expires_at: float) -> str:
    """Return the key of the record that schedules the deletion of a deduplication id. These sort by time."""
    return _EXPIRY_PREFIX + _sortable_time(expires_at) + id


class QueueLedger(Ledger):
    """The state of one queue. Its entries have the fields of `QueueItemEntry`, and a group is a limit on tries.

    An item is waiting, held or failed. A held item keeps the record that it had while waiting; only the accounts say
    that it is held.

    Attributes:
        is_deleted: Whether `Queue.delete` has ended, and nothing was added since.
    """

    def __init__(self, records: Items) -> None:
        super().__init__(records)
        for counter in ("serial", "waiting", "failed"):
            self.head.setdefault(counter, 0)
        self.is_deleted = False
        self._front: list[_WaitingItem] = []
        """The part of the queue that is in memory: all waiting items up to the key `_unread_after`, sorted."""
        self._unread_after: str | None = _ITEM_PREFIX if self.head["waiting"] else None
        """The key after which items are only in the store. None if `_front` is the whole queue."""
        self._stored_counts: Counts | None = None
        self.operations |= {
            "cancel": self._cancel,
            "clear": self._clear_page,
            "deleted": self._mark_deleted,
            "retry": partial(self._retry_or_drop, "retry"),
            "drop": partial(self._retry_or_drop, "drop"),
        }

    @property
    def counts(self) -> Counts:
        """The numbers of waiting, held and dead-lettered items."""
        held = sum(len(account.held) for account in self.accounts.values())
        return Counts(waiting=self.head["waiting"], taken=held, failed=self.head["failed"])

    async def load(self) -> None:
        """Read the accounts, and also the stored counts, so that `commit` writes these only when they change."""
        await super().load()
        found = await self.records.find([COUNTS_KEY])
        self._stored_counts = Counts.from_record(found.get(COUNTS_KEY))

    async def commit(self) -> None:
        """Write the changes together with the new counts, which reports read without activating the owner."""
        counts = self.counts
        if counts != self._stored_counts:
            self._stored_counts = counts
            if counts.has_items:
                self.records.set(COUNTS_KEY, encode(counts))
            else:
                self.records.set(COUNTS_KEY, None)
                self.records.forget_sizes()  # No large item is left, so reads can use full pages again.
        await super().commit()

    # ---- adding items ----------------------------------------------------------------------------

    def has_room(self, entry: Any) -> bool:
        """Return whether fewer items are waiting than the entry's ``max_waiting``. Each producer sets its own limit."""
        max_waiting = QueueItemEntry(*entry).max_waiting
        waiting: int = self.head["waiting"]
        return max_waiting is None or waiting < max_waiting

    async def _add_entries(self, entries: list[Any]) -> int:
        """Enqueue entries in order until one finds the queue full, and return how many were accepted.

        An entry whose deduplication id is still remembered counts as accepted, but adds no item.
        """
        new_entries = [QueueItemEntry(*entry) for entry in entries]
        id_expiries = await self._read_id_expiries([entry.id for entry in new_entries if entry.id is not None])
        for accepted, entry in enumerate(new_entries):
            old_expiry = None if entry.id is None else id_expiries.get(entry.id)
            is_duplicate = old_expiry is not None and old_expiry > self.now
            if is_duplicate:
                continue
            if not self.has_room(entry):
                return accepted
            id_hash = ""
            if entry.id is not None:
                if old_expiry is not None:  # The pending deletion of the expired id would delete the renewed one.
                    self.records.set(_expiry_key(entry.id, old_expiry), None)
                id_expiries[entry.id] = self._remember_id(entry.id)
                id_hash = _hash_id(entry.id)
            self._enqueue(entry.value, tries=0, delay=entry.delay, id_hash=id_hash)
        return len(entries)

    def _enqueue(self, value: bytes, *, tries: int, delay: float, id_hash: str, crash_mark: str = "") -> None:
        """Store a waiting item under a new key, which sorts by the due time and then by the order of arrival.

        Args:
            value: The encoded item.
            tries: Its failed tries so far.
            delay: The seconds until it is due. A negative delay puts it ahead of newer items.
            id_hash: The hash of its deduplication id, by which it can be cancelled. Empty if it has none.
            crash_mark: The key's suffix if a node was lost while it held the item.
        """
        self.is_deleted = False
        self.head["serial"] += 1
        serial = f"{self.head['serial']:0{_SERIAL_DIGITS}x}"
        key = _ITEM_PREFIX + _sortable_time(self.now + delay) + serial + id_hash + crash_mark
        record = encode([tries, value])
        self.records.set(key, record)
        if id_hash:
            self.records.set(_cancel_index_key(key), key.encode())
        self._mark_waiting(key, record)

    def _mark_waiting(self, key: str, record: bytes) -> None:
        """Count a stored item as waiting, and insert it into the in-memory front of the queue if it belongs there."""
        self.head["waiting"] += 1
        if self._unread_after is not None and key > self._unread_after:
            return  # It will be read from the store when the consumers get that far.
        insort(self._front, _WaitingItem(key, record))
        page_size = self.records.page_size
        if len(self._front) > page_size:  # At most one page stays in memory.
            del self._front[page_size:]
            self._unread_after = self._front[-1].key

    # ---- deduplication ids -----------------------------------------------------------------------

    async def _read_id_expiries(self, ids: list[str]) -> dict[str, float]:
        """Return the expiry time of each of these deduplication ids that is stored. It may already have passed."""
        found = await self.records.find([_ID_PREFIX + id for id in ids])
        return {key.removeprefix(_ID_PREFIX): decode(record) for key, record in found.items()}

    def _remember_id(self, id: str) -> float:
        """Store a deduplication id so that further puts with it are ignored, and return when it expires."""
        expires_at = self.now + ID_KEEP
        self.records.set(_ID_PREFIX + id, encode(expires_at))
        self.records.set(_expiry_key(id, expires_at), b"")
        self.head["expires"] = min(self.next_expiry, expires_at)
        return expires_at

    def _forget_id(self, expiry_key: str) -> None:
        """Delete a deduplication id and the record that schedules its deletion, given the key of the latter."""
        id = expiry_key[_TIME_FIELD.stop :]
        self.records.set(expiry_key, None)
        self.records.set(_ID_PREFIX + id, None)

    async def _delete_expired(self) -> float:
        """Delete up to a page of expired deduplication ids, and return when to do so again. Items never expire."""
        page, next_page = await self.records.page(_EXPIRY_PREFIX)
        for key, _ in page:
            expires_at = _time_in(key)
            if expires_at > self.now:
                # Wait at least a second, or each id would cost a read. A put checks the exact time itself.
                return max(expires_at, self.now + 1.0)
            self._forget_id(key)
        return math.inf if next_page is None else self.now

    # ---- handing items out -----------------------------------------------------------------------

    def next_due(self, group: ConsumerGroup, held: Collection[str] = ()) -> float:
        """Return when the next item is due for a node that holds the keys `held`, or infinity if there is none."""
        index = self._first_eligible(held)
        if index is not None:
            return _time_in(self._front[index].key)
        if not self._front and self._unread_after is not None:
            return 0.0  # The next items are only in the store, and may be due already.
        return math.inf

    def _first_eligible(self, held: Collection[str]) -> int | None:
        """Return the index of the first item in memory that a node may get, or None. The item need not be due.

        A node whose `held` keys include an isolated item gets no second one, so that a crash has only one suspect.
        """
        if not self._front:
            return None
        if not is_isolated(self._front[0].key) or not any(map(is_isolated, held)):
            return 0
        for index, item in enumerate(self._front):
            if not is_isolated(item.key):
                return index
        return None

    async def _next_grant(self, group: ConsumerGroup, held: Collection[str]) -> Grant | None:
        """Hand out the oldest due item that a node may get, if any. It stays stored until it is acknowledged."""
        await self._refill_front()
        index = self._first_eligible(held)
        if index is None or _time_in(self._front[index].key) > self.now:
            return None
        item = self._front.pop(index)
        self.head["waiting"] -= 1
        tries, value = decode(item.record)
        return Grant(item.key, [value], tries)

    async def _refill_front(self) -> None:
        """If no waiting item is in memory, read pages from the store until one is, or the queue ends."""
        while not self._front and self._unread_after is not None:
            page, self._unread_after = await self.records.page(_ITEM_PREFIX, self._unread_after)
            held = self._held_keys()  # held items are stored among the waiting ones
            self._front = [_WaitingItem(key, record) for key, record in page if key not in held]

    def _held_keys(self) -> set[str]:
        """Return the keys of the items that any node holds. Their records look like those of waiting items."""
        return {key for account in self.accounts.values() for key in account.held}

    # ---- results ---------------------------------------------------------------------------------

    async def _acknowledge(self, key: str, group: ConsumerGroup) -> None:
        """Delete an item that was handled successfully."""
        self._delete_item(key)

    async def _requeue(self, key: str, group: ConsumerGroup, failure: FailedTry | None) -> None:
        """Return a held item to the queue, or dead-letter it if `failure` was its last try."""
        max_tries: int = group
        record = await self._read_item(key)
        if failure is None:  # It was released, so it keeps its place and its tries.
            self._mark_waiting(key, record)
            return
        tries, value = decode(record)
        if failure.error.startswith(POSTPONED):  # It has not run, so no try is counted, and a suspect remains one.
            crash_mark = key.removeprefix(_without_crash_mark(key))
            self._reschedule(key, value, tries, failure.backoff, crash_mark)
        elif tries + 1 >= max_tries:
            self._dead_letter(key, value, tries + 1, failure.error)
        else:
            self._reschedule(key, value, tries + 1, failure.backoff)

    async def _requeue_lost(self, key: str, group: ConsumerGroup, error: str, *, was_held_alone: bool) -> None:
        """Requeue or dead-letter an item that a lost node held.

        The item may have crashed that node, so the loss counts as a try. But it may only have run beside the one that
        did, so it keeps its last try unless it is the only suspect.
        """
        max_tries: int = group
        earlier_tries, value = decode(await self._read_item(key))
        tries = earlier_tries + 1
        tries_left = max_tries - tries
        is_only_suspect = was_held_alone or is_isolated(key)
        if tries_left <= 0 and is_only_suspect:
            self._dead_letter(key, value, tries, error)
            return
        was_lost_before = key.endswith(_LOST_MARK)
        crash_mark = _ISOLATED_MARK if was_lost_before or tries_left <= 1 else _LOST_MARK
        self._reschedule(key, value, tries=min(tries, max_tries - 1), backoff=0.0, crash_mark=crash_mark)

    def _reschedule(self, key: str, value: bytes, tries: int, backoff: float, crash_mark: str = "") -> None:
        """Enqueue a held item again. It gets a new key, so that a repeated result for the old one is ignored."""
        self._delete_item(key)
        # Without a backoff it keeps its due time, and so stays ahead of newer items.
        delay = backoff or (_time_in(key) - self.now)
        self._enqueue(value, tries=tries, delay=delay, id_hash=_id_hash_in(key), crash_mark=crash_mark)

    def _dead_letter(self, key: str, value: bytes, tries: int, error: str) -> None:
        """Move a held item that has used up its tries to the failed items, with its last error."""
        self._delete_item(key)
        failed_id = _without_crash_mark(key).removeprefix(_ITEM_PREFIX)
        self.records.set(_FAILED_PREFIX + failed_id, encode([tries, value, error]))
        self.head["failed"] += 1

    async def _read_item(self, key: str) -> bytes:
        """Read the record of a held item, which left memory when it was handed out."""
        found = await self.records.find([key])
        return found[key]

    # ---- deleting items --------------------------------------------------------------------------

    def _delete_item(self, key: str) -> None:
        """Delete an item's record, and the one by which it could be cancelled. This changes no counter."""
        self.records.set(key, None)
        if _id_hash_in(key):
            self.records.set(_cancel_index_key(key), None)

    def _delete_waiting(self, key: str) -> None:
        """Delete a waiting item from the store, and from the in-memory front of the queue if it is there."""
        self._delete_item(key)
        self.head["waiting"] -= 1
        index = bisect_left(self._front, key, key=lambda item: item.key)
        if index < len(self._front) and self._front[index].key == key:
            del self._front[index]

    def _delete_failed(self, key: str) -> None:
        """Delete a dead-lettered item, and stop counting it."""
        self.records.set(key, None)
        self.head["failed"] -= 1

    # ---- commands and operations -----------------------------------------------------------------

    async def command(self, command: str, argument: Any) -> Any:
        """Serve the method of `Queue` that is named `command`.

        * ``waiting`` returns the number of waiting items.
        * ``failed`` returns a page of dead-lettered items after the key `argument`, and the next page's key or None.
        * ``retry`` and ``drop`` take the id of a dead-lettered item, and return whether it existed.
        """
        if command == "waiting":
            return self.head["waiting"]
        if command == "failed":
            page, next_page = await self.records.page(_FAILED_PREFIX, argument)
            failed_items: list[list[Any]] = []
            for key, record in page:
                tries, value, error = decode(record)
                failed_items.append([key.removeprefix(_FAILED_PREFIX), tries, value, error])
            return failed_items, next_page
        found_ids, _ = await self._retry_or_drop(command, [argument])
        return bool(found_ids)

    async def _retry_or_drop(self, command: str, ids: list[str]) -> tuple[list[str], int]:
        """Remove dead-lettered items by id. If `command` is ``retry``, enqueue them again with all their tries.

        Returns:
            The ids that existed, and how many of `ids` were processed. That is at most a page, to limit the size of the
            write; the caller sends the rest again.
        """
        keys = [f"{_FAILED_PREFIX}{id}" for id in ids[: self.records.page_size]]
        found = await self.records.find(keys)
        found_ids: list[str] = []
        for key in sorted(found):
            found_ids.append(key.removeprefix(_FAILED_PREFIX))
            self._delete_failed(key)
            if command == "retry":
                _tries, value, _error = decode(found[key])
                self._enqueue(value, tries=0, delay=0.0, id_hash=_id_hash_in(key))
        return found_ids, len(keys)

    async def _cancel(self, id: str) -> bool:
        """Delete the waiting items that were put with a deduplication id, and return whether there were any."""
        index_page, _ = await self.records.page(_CANCEL_INDEX_PREFIX + _hash_id(id))
        item_keys = [record.decode() for _, record in index_page]
        held = self._held_keys()
        # A stored index may list items that were deleted without it, so check that they still exist.
        waiting = await self.records.find([key for key in item_keys if key not in held])
        if not waiting:
            return False
        for key in waiting:
            self._delete_waiting(key)
        # Forget the id, so that it can be used for another put.
        id_expiries = await self._read_id_expiries([id])
        if id in id_expiries:
            self.records.set(_ID_PREFIX + id, None)
            self.records.set(_expiry_key(id, id_expiries[id]), None)
        return True

    async def _clear_page(self, kind: str, start: tuple[str, int] | None) -> tuple[int, tuple[str, int] | None]:
        """Delete one page of records, as a step of `Queue.clear` or `Queue.delete`.

        Args:
            kind: ``waiting``, ``unfinished`` (waiting or held) or ``failed`` items, or the deduplication ``ids``.
            start: None for the first page, and otherwise what the previous call returned.

        Returns:
            The number of deleted items, and the `start` of the next page or None.
        """
        after, last_serial = start or ("", self.head["serial"])
        prefix = {"failed": _FAILED_PREFIX, "ids": _EXPIRY_PREFIX}.get(kind, _ITEM_PREFIX)
        page, next_page = await self.records.page(prefix, after)
        next_start = None if next_page is None else (next_page, last_serial)
        if kind == "ids":
            for key, _ in page:
                self._forget_id(key)
            return 0, next_start

        # Items that were added after the first page stay, so that the clearing of a busy queue ends.
        keys = [key for key, _ in page if int(key[_SERIAL_FIELD], 16) <= last_serial]
        held = self._held_keys()
        if kind == "waiting":
            keys = [key for key in keys if key not in held]
        self._revoke_grants(keys)
        for key in keys:
            if kind == "failed":
                self._delete_failed(key)
            elif key in held:
                self._delete_item(key)
            else:
                self._delete_waiting(key)
        return len(keys), next_start

    async def _mark_deleted(self) -> None:
        """End `Queue.delete`: let the owner remove the queue's row, unless items were added during the clearing."""
        self.is_deleted = not self.counts.has_items

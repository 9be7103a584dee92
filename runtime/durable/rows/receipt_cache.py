"""`ReceiptCache`: reads the receipts with which an actor detects a sent message that it has already handled.

A row has one receipt for each sender. It is an item outside all extents, so it outlives `Context.delete_state`.
`outbox.inbox` uses and writes the receipts.
"""

from typing import TYPE_CHECKING, Any, cast

import msgpack

from ...stores.interfaces import RECEIPT

if TYPE_CHECKING:
    from .row_items import Item, ItemSource

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

SENDERS_MAX = 256
"""How many senders one actor's cache remembers. The one that was added first is dropped first."""

LastMessage = tuple[int, bool]
"""A receipt's value: the number of the sender's last message, and whether that was given up instead of handled.

It is a plain tuple for speed, since one is made for every message.
"""

NO_RECEIPT: LastMessage = (0, False)


def encode_receipt(sender: str, receipt: LastMessage) -> Item:
    """Return the item that stores a receipt."""
    return RECEIPT + sender, _msgpack.packb(receipt)


def _decode_receipt(stored: bytes | None) -> LastMessage:
    return NO_RECEIPT if stored is None else tuple(_msgpack.unpackb(stored))


class ReceiptCache:
    """The recently used receipts of one claimed row."""

    __slots__ = ("_may_have_receipts", "_receipts", "_row", "_seen_in_outbox", "_store")

    def __init__(self, store: ItemSource, row: str, *, is_new: bool) -> None:
        self._store = store
        self._row = row
        self._receipts: dict[str, LastMessage] = {}
        self._may_have_receipts = not is_new
        """False until a new row gets its first message, which therefore needs no read."""
        self._seen_in_outbox: dict[str, int] = {}
        """For senders without a receipt, the number of a message that was found in their outbox."""

    async def take(self, sender: str) -> LastMessage:
        """Return a sender's receipt, and remove it from the cache, because the turn that follows may replace it."""
        cached = self._receipts.pop(sender, None)
        if cached is not None:
            return cached
        if not self._may_have_receipts:
            self._may_have_receipts = True
            return NO_RECEIPT
        key = RECEIPT + sender
        stored = await self._store.find_items(self._row, [key])
        return _decode_receipt(stored.get(key))

    def put(self, sender: str, receipt: LastMessage) -> None:
        """Remember a committed receipt."""
        self._receipts[sender] = receipt
        if len(self._receipts) > SENDERS_MAX:
            del self._receipts[next(iter(self._receipts))]

    async def load(self, senders: list[str]) -> None:
        """Bring the receipts of some senders into the cache, with at most one request."""
        self._may_have_receipts = True
        missing_keys = [RECEIPT + sender for sender in senders if sender not in self._receipts]
        stored = await self._store.find_items(self._row, missing_keys) if missing_keys else {}
        # The cached ones are taken out and added again, so that the new ones do not displace them.
        cached = {sender: self._receipts.pop(sender) for sender in senders if sender in self._receipts}
        for sender in senders:
            receipt = cached.get(sender)
            if receipt is None:
                receipt = _decode_receipt(stored.get(RECEIPT + sender))
            self.put(sender, receipt)

    def clear(self) -> None:
        """Forget all receipts, because some of them were not written after all."""
        self._receipts = {}
        self._may_have_receipts = True

    def last_number(self, sender: str) -> int:
        """Return the number of a sender's last message, or 0 if the cache does not have it."""
        number, _ = self._receipts.get(sender, NO_RECEIPT)
        return number

    def is_cached(self, sender: str) -> bool:
        """Return whether a sender's receipt, or its absence, is in the cache."""
        return sender in self._receipts

    def is_known_missing(self, sender: str) -> bool:
        """Return whether the cache knows that the row has no receipt for a sender."""
        return self._receipts.get(sender) == NO_RECEIPT

    # A missing receipt may have been removed, so a message without one is new only if it is still in its sender's
    # outbox. The methods below keep the result of checking that ahead of the message's turn.

    def note_seen_in_outbox(self, sender: str, number: int) -> None:
        """Remember that a message was found in its sender's outbox."""
        self._seen_in_outbox[sender] = number
        if len(self._seen_in_outbox) > SENDERS_MAX:
            del self._seen_in_outbox[next(iter(self._seen_in_outbox))]

    def was_seen_in_outbox(self, sender: str) -> bool:
        """Return whether such a message is remembered for a sender."""
        return sender in self._seen_in_outbox

    def take_seen_in_outbox(self, sender: str) -> int | None:
        """Return and forget the number of that message."""
        return self._seen_in_outbox.pop(sender, None)

"""Reads the extents of followed lists from the rows of their actors, many at a time and without claiming them."""

from collections.abc import Sequence
from typing import Any, NamedTuple, cast

from ringcast.errors import NOT_SENT, StoreError

from ....actors.actor import ActorType
from ...durable.layer import DurableLayer
from ...durable.retention.rules import SPAN, was_written
from ...durable.rows.row_format import split_head
from ...durable.rows.row_items import RowItems
from ...stores import Row
from ...stores.opting_in import not_own
from .rules import KnownExtent

START_BYTES = 2048
"""How much of a payload is read at first. The extents are in its head, which comes before the actor's state."""


class ListAddress(NamedTuple):
    """Where a list is stored.

    Attributes:
        actor: The class of its actor.
        rows: The names that the actor's row may have. The first that was ever written counts; see `NodeStore.rows_of`.
        name: The list's name in that row.
    """

    actor: ActorType
    rows: list[str]
    name: str


class ExtentReader:
    """Finds the current extents of lists in one node's store."""

    def __init__(self, durable: DurableLayer) -> None:
        self._store = durable.store
        self._retention = durable.retention

    async def read_rows(self, addresses: Sequence[ListAddress]) -> list[Row | None]:
        """Return the row of each list, or None if it has none. The payloads may be cut after `START_BYTES`."""
        store = self._store.index_store()
        names = list(dict.fromkeys(name for address in addresses for name in address.rows))
        rows: list[Row]
        # Each row is read with its `SPAN` item, the lifetime from which its time of expiry was computed.
        with self._store.failures:
            if not_own(store, ["read_row_starts"]):  # A custom store need not have this method.
                rows = await store.read_rows(names, SPAN)
            else:
                rows = await cast("Any", store).read_row_starts(names, SPAN, START_BYTES)

        written = {row.id: row for row in rows if was_written(row.schema)}
        return [next((written[name] for name in address.rows if name in written), None) for address in addresses]

    async def extent_in(self, row: Row | None, address: ListAddress) -> KnownExtent:
        """Return the extent of a list in its result of `read_rows`. It is empty if the actor's state has expired.

        Raises:
            StoreError: If the store has failed, or the row does not decode.
        """
        if row is not None and self._needs_whole_payload(row, address.actor):
            with self._store.failures:
                whole_rows = await self._store.index_store().read_rows([row.id], SPAN)
            row = whole_rows[0] if whole_rows else None
        if row is None:
            return KnownExtent()
        if self._may_have_expired(row, address.actor) and await self._retention.expiry.has_expired(address.actor, row):
            return KnownExtent()

        try:
            _, head = split_head(row.payload)
            extent = RowItems(self._store, row.id, head).committed.get(address.name)
        except (TypeError, ValueError) as error:
            raise StoreError(f"what is stored in row {row.id} does not decode: {error}", certainty=NOT_SENT) from error
        return KnownExtent(*extent) if extent is not None and extent.is_list else KnownExtent()

    def _needs_whole_payload(self, row: Row, actor: ActorType) -> bool:
        """Return whether `read_rows` may have cut off a part of the payload that `extent_in` needs."""
        if row.payload is None or len(row.payload) != START_BYTES:
            return False
        after_head, _ = split_head(row.payload)
        is_head_cut = after_head == b""
        # Reminders keep a state from expiring, and they come last in the payload.
        return is_head_cut or self._may_have_expired(row, actor)

    def _may_have_expired(self, row: Row, actor: ActorType) -> bool:
        """Return whether the class has ``expire_after``, and any clock says that this time is over for the row."""
        if self._store.span_of(actor) is None:
            return False
        expiry = self._retention.expiry
        expires_at = expiry.expires_at(actor, row)
        return expires_at is not None and expires_at <= expiry.agreed_clock.latest()

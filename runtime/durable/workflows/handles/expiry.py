"""Removes the archived runs that have expired. The index has an entry for each, sorted by its expiry."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from .....actors.ref import is_spawned
from ...access import scan
from ...rows.row_names import actor_of_row
from ..history.archive import ArchivedRun, remove_archived
from ..history.keys import EXPIRIES, IndexEntry, archive_item, read_expiry

if TYPE_CHECKING:
    from .....actors.actor import ActorType
    from ....activation.host import Host
    from ....stores import RemovingStore
    from ...access.node_store import NodeStore

REMOVED_AT_ONCE = 8
"""About how many runs one node removes at a time."""

GRACE = 60.0
"""Seconds for which a run stays after its expiry, because a node whose clock is behind may still be using it."""


class ExpirySweep:
    """One node's pass over the expired runs of one class."""

    def __init__(self, host: Host, store: NodeStore, removing: RemovingStore, actor: ActorType, index: str) -> None:
        """`removing` is `store` as one that can remove items, and `index` the id of the index of the class's runs."""
        self._host = host
        self._store = store
        self._removing = removing
        self._actor_class = host.classes.of(actor)
        self._index = index

    async def run(self) -> None:
        """Remove the expired runs of the actors that this node owns. Raise `StoreError` if the store fails."""
        host = self._host
        expired_before = host.wall_clock.earliest() - GRACE
        page_size = REMOVED_AT_ONCE * len(host.members)  # Each member reads all entries, and takes its share.
        async for page in scan.items(self._store, self._index, EXPIRIES, page_size):
            expired: list[tuple[str, str, int, IndexEntry]] = []
            for entry, row in page:
                parsed = read_expiry(entry)
                if parsed is not None and parsed[0] < expired_before:
                    expired.append((entry, row.decode(), *parsed))
            await asyncio.gather(
                *(
                    self._remove(entry, row, expires, listed)
                    for entry, row, expires, listed in expired
                    if self._owns(row)
                )
            )
            if len(expired) < len(page):
                return  # The entries are sorted by expiry, so all further ones lie in the future.

    def _owns(self, row: str) -> bool:
        """Return whether it is for this node to remove the runs of a row. Any node may for a spawned actor."""
        # A row's name holds its actor's class and key. If it cannot be parsed, the whole name serves as the key.
        _, key = actor_of_row(row) or ("", row)
        return is_spawned(key) or self._host.classes.owner_or_none(self._actor_class, key) == self._host.node_id

    async def _remove(self, entry: str, row: str, expires: int, listed: IndexEntry) -> None:
        """Remove an expiry `entry`, and its run if that is still to expire then. `listed` is the run's other entry."""
        index = self._index
        summary_key = archive_item(listed.unique_id)
        found = await self._store.find_items(row, [summary_key])
        if not found:
            # Release 0.3 has erased the actor. It leaves the entries behind, and they still hold the actor's key.
            await self._removing.remove_items([(index, listed.entry, row.encode()), (index, entry, row.encode())])
            return
        archived = ArchivedRun.read(listed.unique_id, found[summary_key])
        if archived.expires == expires:
            await remove_archived(self._store, self._removing, index, row, archived, found[summary_key])
        else:  # The run has another expiry by now, and another entry for that.
            await self._removing.remove_items([(index, entry, row.encode())])

"""Keeps the `FieldHistory` of a store in a row of its own.

Like the release's mark, the history is also stored as a reply, which can be read without a claim. A node reads it when
it opens the store, and writes only if one of its classes has other fields than the latest version.

A write that fails is given up. The history is then less complete, and a node without it can still do its work.
"""

from __future__ import annotations

import asyncio
import contextlib
import uuid

from ringcast.errors import StoreError

from ...codec.field_history import FieldHistory, Version, pack_versions, unpack_versions
from ...codec.type_stamp import TypeStamp
from ...stores import Claim, Outcome, Reply, Store, Write

ROW = '["ringcast:fields"]'

_KEY = "fields"
_FOREVER = 4_000_000_000.0

_TRIES = 5
"""Nodes that start together fence each other's writes."""


class HistoryRow:
    """One node's access to the row, in an open store."""

    def __init__(self, store: Store, node: str, history: FieldHistory) -> None:
        self._store = store
        self._node = node
        self._history = history
        self._writing = asyncio.Lock()

    @classmethod
    async def read(cls, store: Store, node: str, history: FieldHistory) -> HistoryRow | None:
        """Fill a history from a store, or raise `StoreError`. Return None if the store needs no history."""
        if store.name == "memory:":  # It ends with the process, so no other release meets it.
            return None
        history.versions = unpack_versions(await store.reply(ROW, _KEY, 0.0))
        return cls(store, node, history)

    async def record(self) -> None:
        """Add the classes that the history has noted."""
        async with self._writing:
            unrecorded = self._history.unrecorded
            declared: dict[str, Version] = {}
            while unrecorded:
                with contextlib.suppress(Exception):  # An annotation can run any code, and must not stop the node.
                    declared |= TypeStamp(unrecorded.pop(0)).versions
            changed = self._history.extended(declared)
            with contextlib.suppress(StoreError):
                for _ in range(_TRIES if changed else 0):
                    claimed = await self._store.claim(Claim(ROW, uuid.uuid4().hex, 0, self._node))
                    assert claimed is not None, "each claim is of a generation of its own"
                    stored = unpack_versions(claimed.payload)
                    # If a class has gained a version meanwhile, that is of this release or of a later one.
                    known = self._history.versions
                    own = {name: new for name, new in changed.items() if stored.get(name) == known.get(name)}
                    packed = pack_versions(stored | own)
                    write = Write(
                        ROW, claimed.ver, uuid.uuid4().bytes, 1, packed, None, (Reply(_KEY, packed, _FOREVER),)
                    )
                    if (await self._store.write(write)).outcome is Outcome.COMMITTED:
                        known.update(own)
                        return

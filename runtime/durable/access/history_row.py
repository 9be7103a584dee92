"""Keeps the `FieldHistory` of a store in a row of its own.

Like the release's mark, the history is also stored as a reply, which can be read without a claim. A node reads it when
it opens the store, and writes only if one of its classes has other fields than the latest version.

A version that returns has replaced the others once its node is the eldest of those that run the application's classes.
Old code that only runs beside the present release never gets there, and so cannot hide that the next one is a renaming.

A write that fails is given up. The history is then less complete, and a node without it can still do its work.

Rejected: trusting any version that has neither of two fields, since the release before the old field was added is one;
going by the order of starts alone, since old code may start beside the present release.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection

from ringcast.errors import StoreError

from ....discovery.member import View
from ...codec.field_history import FieldHistory, Version
from ...codec.type_stamp import TypeStamp
from ...stores import Outcome, Store
from ...stores.own_rows import claim_own_row, write_own_row

ROW = '["ringcast:fields"]'

_KEY = "fields"

_TRIES = 5
"""Nodes that start together fence each other's writes."""


class HistoryRow:
    """One node's access to the row, in an open store."""

    def __init__(self, store: Store, node: str, history: FieldHistory) -> None:
        self._store = store
        self._node = node
        self._history = history
        self._writing = asyncio.Lock()
        self.classes: Collection[str] = ()
        """The names of the durable classes that this node hosts."""
        self._is_eldest = False
        self._started: dict[str, Version] = {}
        """This node's version of each class."""

    @classmethod
    async def read(cls, store: Store, node: str, history: FieldHistory) -> HistoryRow | None:
        """Fill a history from a store, or raise `StoreError`. Return None if the store needs no history."""
        if store.name == "memory:":  # It ends with the process, so no other release meets it.
            return None
        history.load(await store.reply(ROW, _KEY, 0.0))
        return cls(store, node, history)

    def follow(self, view: View | None) -> None:
        """Have the returning versions recorded once no older member hosts one of `classes`. With none, all count."""
        classes = self.classes
        members = view.members if view is not None else ()
        peers = [one.id for one in members if one.id == self._node or not classes or not one.hosts.isdisjoint(classes)]
        self._is_eldest = peers[:1] == [self._node]
        if self._is_eldest and any(self._started.get(name) == one for name, one in self._history.returning.items()):
            self._history.on_noted()

    async def record(self) -> None:
        """Add what the history has noted."""
        async with self._writing:
            known = self._history
            if known.is_stale:
                known.is_stale = False
                with contextlib.suppress(StoreError):
                    known.stamps = FieldHistory(await self._store.reply(ROW, _KEY, 0.0)).stamps
            declared, stamps = self._take_noted()
            # A class is noted again with each type that holds it, and its code has still started only once.
            started = {name: version for name, version in declared.items() if self._started.get(name) != version}
            self._started |= started
            replacing = self._started if self._is_eldest else {}

            def change(history: FieldHistory) -> None:
                for digest, stamp in stamps.items():
                    history.add_stamp(digest, stamp)
                for name, version in started.items():
                    # If a class has gained a version meanwhile, that is of this release or of a later one.
                    if history.versions.get(name) == known.versions.get(name):
                        history.add_start(name, version)
                for name, version in replacing.items():
                    history.add_takeover(name, version)

            expected = FieldHistory(known.pack())
            change(expected)
            is_same = (expected.versions, expected.returning) == (known.versions, known.returning)
            if is_same and expected.stamps == known.stamps:
                return
            if (stored := await self._write(change)) is not None:
                known.stamps = stored.stamps
                known.returning = stored.returning
                known.versions |= {name: stored.versions[name] for name in self._started if name in stored.versions}

    def _take_noted(self) -> tuple[dict[str, Version], dict[int, bytes]]:
        """Return the noted versions by their classes, and the noted stamps by their digests."""
        history = self._history
        declared: dict[str, Version] = {}
        stamps: dict[int, bytes] = {}
        while history.unrecorded:
            with contextlib.suppress(Exception):  # An annotation can run any code, and must not stop the node.
                declared |= TypeStamp(history.unrecorded.pop(0)).versions
        while history.unrecorded_stamps:
            stamp = history.unrecorded_stamps.pop(0)
            declared |= stamp.versions
            stamps[stamp.digest] = stamp.stored
        return declared, stamps

    async def _write(self, change: Callable[[FieldHistory], None]) -> FieldHistory | None:
        """Change the stored history, and return it. Return None if that fails."""
        with contextlib.suppress(StoreError):
            for _ in range(_TRIES):
                claimed = await claim_own_row(self._store, ROW, self._node)
                history = FieldHistory(claimed.payload)
                change(history)
                written = await write_own_row(self._store, ROW, claimed, _KEY, history.pack())
                if written.outcome is Outcome.COMMITTED:
                    return history
        return None

"""The counts of the queues that a node owns, whether or not their owners are active.

An owner stores its queue's `Counts` with each change, and enters the queue's name into the *register*, one part of a
dict, when it has items. After each new view a node reads the counts of the registered queues that it owns. It claims no
row for that, so it disturbs no owner, not even one of a cluster that it has yet to find.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast._timing.delays import delays
from ringcast.errors import ConfigError, RingcastError, StoreError

from ...durable.rows.row_names import row_id
from ..catalog import SERVICES, built_in_class, load
from .ledger import decode

if TYPE_CHECKING:
    from ..shared import Shared

COUNTS_KEY = "c"
"""The key of the item that holds a queue's counts. An empty queue has none."""

READ_DELAY = 1.0
"""Seconds between a new view and the reading of the counts, so that several views in a row cause one reading."""

_QUEUE = "ringcast:Queue"
_DICT = "ringcast:Dict"
_PAGE = 256


class Counts(NamedTuple):
    """The numbers of a queue's items."""

    waiting: int = 0
    taken: int = 0
    failed: int = 0


class Inventory:
    """One node's counts."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._host = shared.host
        self._register_key = f"ringcast:queues of {shared.cluster}", 0
        self._register_row = row_id(_DICT, self._register_key)
        self._counts: dict[tuple[str, bool], Counts] = {}
        """By the queue's name and whether it is durable."""
        self._noted: set[str] = set()
        """The durable queues whose owners have noted counts since the running reading began."""
        self._reading: asyncio.Task[None] | None = None
        self._wanted: dict[str, bool] = {}
        """The names that are yet to be entered into the register (True) or removed from it."""
        self._writing: asyncio.Task[None] | None = None

    def rows(self) -> list[dict[str, Any]]:
        """Return ``name``, ``durable``, ``waiting``, ``taken`` and ``failed`` of each queue."""
        return [{"name": name, "durable": durable, **one._asdict()} for (name, durable), one in self._counts.items()]

    def note(self, name: str, counts: Counts | None, *, is_durable: bool) -> None:
        """Take an owner's counts. None removes the queue."""
        if counts is None:
            self._counts.pop((name, is_durable), None)
        else:
            self._counts[name, is_durable] = counts
        if is_durable and self._reading is not None:
            self._noted.add(name)

    def view_changed(self) -> None:
        """Forget the queues that have moved away, and read the counts soon."""
        self._counts = {key: counts for key, counts in self._counts.items() if not key[1] or self._owns(key[0])}
        if self._reading is not None:
            self._reading.cancel()
        self._reading = self._host.background(self._read_soon())

    def _owns(self, name: str) -> bool:
        classes = self._host.classes
        return classes.owner_or_none(classes.named(_QUEUE), name) == self._host.node_id

    async def _read_soon(self) -> None:
        for pause in delays(READ_DELAY, 600.0):
            await asyncio.sleep(pause)
            with contextlib.suppress(StoreError):
                with contextlib.suppress(ConfigError):  # a store without items has no queues
                    await self._read()
                self._reading = None
                return

    async def _read(self) -> None:
        self._noted.clear()
        store = self._shared.store.item_store()
        after = None
        while page := await store.items(self._register_row, after, _PAGE):
            self._shared.service(load(SERVICES["queues"]))  # which reports the rows
            after = page[-1][0]
            for name in filter(self._owns, (name for name, _ in page)):
                found = await store.find_items(row_id(_QUEUE, name), [COUNTS_KEY])
                if name not in self._noted and (found or (name, True) in self._counts):
                    self._counts[name, True] = Counts(*decode(found[COUNTS_KEY])) if found else Counts()

    async def current(self) -> list[dict[str, Any]]:
        """Return the `rows`, after the reading that a new view may have made necessary."""
        if self._reading is not None:
            with contextlib.suppress(ConfigError):
                await self._read()
        return self.rows()

    def register(self, name: str, *, is_wanted: bool) -> None:
        """Enter a durable queue into the register, or remove it, in the background."""
        self._wanted[name] = is_wanted
        if self._writing is None or self._writing.done():
            self._writing = self._host.background(self._write())

    async def _write(self) -> None:
        part = self._shared.ref(built_in_class(_DICT), self._register_key)
        pauses = delays(0.1, 60.0)
        while wanted := dict(list(self._wanted.items())[:_PAGE]):
            try:
                found = await self._shared.store.item_store().find_items(self._register_row, list(wanted))
                if changes := {name: b"-" if on else None for name, on in wanted.items() if on != (name in found)}:
                    await part.set_many(changes, None)
            except RingcastError:
                await asyncio.sleep(next(pauses))
            else:
                self._wanted = {name: on for name, on in self._wanted.items() if wanted.get(name) != on}

    async def flush(self, seconds: float) -> None:
        """Wait up to `seconds` for the register to be written."""
        if self._writing is not None and not self._writing.done():
            await asyncio.wait([self._writing], timeout=seconds)

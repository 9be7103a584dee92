"""The built-in actors that hold the parts of dicts. Their key is the dict's name and the part's number.

Values stay encoded here unless a function needs them, so a node needs none of the application's code to hold them.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

from ....actors.actor import Actor, actor_type
from ....actors.durable import DurableActor
from ....actors.messages import handler
from ....actors.verbs import using
from ...tasks.api import Tasks
from ..items import PAGE, StoredItems
from ..shared import shared_of
from .functions import FunctionCall, load_functions, reduced, updated
from .lru import Lru

PARTS = 64
"""The parts of a dict. Stored data depends on it."""

BUFFER_BYTES = 800
"""Bytes of keys and values that a part buffers in its row. Above about 1,000, SQLite needs a second page for a row."""

RECENT_BYTES = 256 << 10
"""Bytes of recently used values that a part of a dict keeps in memory."""

READ_AHEAD_AT = 2
"""At this many reads from the store, a small part reads all its values. So a single read stays cheap."""


class Part(Actor, ABC, name="ringcast:Part"):
    """The messages of a part. Keys are given as their `key_text`. `limits` are a cache's ``(ttl, max_bytes)``."""

    @abstractmethod
    async def _read(self, keys: list[str]) -> dict[str, bytes]: ...

    @abstractmethod
    async def _write(self, changes: dict[str, bytes | None], limits: Any) -> None: ...

    @abstractmethod
    async def _values(self) -> list[bytes]: ...

    @abstractmethod
    async def clear(self) -> bool:
        """Remove some values, and return whether none is left."""

    async def get(self, key: str) -> bytes | None:
        """Return a value. This is not read_only, because that would cost a task for each call."""
        return (await self._read([key])).get(key)

    @handler(read_only=True)
    async def contains(self, key: str) -> bool:
        """Return whether there is a value."""
        return bool(await self._read([key]))

    @handler(read_only=True)
    async def get_many(self, keys: list[str]) -> dict[str, bytes]:
        """Return the values that exist."""
        return await self._read(keys)

    async def set_many(self, values: dict[str, Any], limits: Any) -> None:
        """Store values with one write."""
        await self._write(values, limits)

    async def pop(self, key: str) -> bytes | None:
        """Remove and return a value."""
        if (found := await self.get(key)) is not None:
            await self._write({key: None}, None)
        return found

    async def setdefault(self, key: str, value: bytes, limits: Any) -> bytes | None:
        """Return the existing value, or else store `value` and return None."""
        if (found := await self.get(key)) is None:
            await self._write({key: value}, limits)
        return found

    async def update(self, code: list[Any], text: str, key: Any, args: Any, kwargs: Any, limits: Any) -> Any:
        return await self.change("update", code, text, key, args, kwargs, limits)

    async def change(
        self, method: str, code: list[Any], text: str, key: Any, args: Any, kwargs: Any, limits: Any
    ) -> Any:
        """Run `Dict.update`, `Dict.mutate` or `Dict.transform`."""
        form, [fn] = load_functions(shared_of(self), code)
        stored = await self.get(text)
        changed, result = updated(form, key, stored, FunctionCall(method, fn, args, kwargs))
        if changed != stored:
            await self._write({text: changed}, limits)
        return result

    @handler(read_only=True)
    async def values(self) -> list[bytes]:
        """Return all values, as of one moment."""
        return await self._values()

    @handler(read_only=True)
    async def filter(self, code: list[Any]) -> list[bytes]:
        """Return the values that a function accepts."""
        form, [fn] = load_functions(shared_of(self), code)
        return [value async for value in _paced(await self._values()) if fn(form.unpack(value)[1])]

    @handler(read_only=True)
    async def reduce(self, code: list[Any]) -> list[Any]:
        """Return a list with this part's result, which is empty if the part is."""
        form, [fn, combine] = load_functions(shared_of(self), code)
        results = [fn(form.unpack(value)[1]) async for value in _paced(await self._values())]
        return [combine(results)] if results else []

    @handler(read_only=True)
    async def reduce_in_worker(self, code: list[Any]) -> AsyncIterator[Any]:
        """Yield what `reduce` returns. As a stream it holds no turn, so writes go on while the worker computes."""
        shared = shared_of(self)
        form, [fn, combine] = load_functions(shared, code)
        stored = await using(self.context.me, detached=True).values()
        if values := [form.unpack(value)[1] async for value in _paced(stored)]:
            yield await Tasks(shared.tasks.dispatcher, {}).submit(reduced, fn, combine, values)


async def _paced(values: list[bytes]) -> AsyncIterator[bytes]:
    """Yield the values, and let other actors run in between."""
    for count, value in enumerate(values, 1):
        yield value
        if not count % PAGE:
            await asyncio.sleep(0)


class DictPart(Part, DurableActor[dict[str, Any]], name="ringcast:Dict"):
    """A part of a dict. Its values are items of its row.

    Every save must write the row, for its version. So the latest small values are buffered in the state, where they
    override the items, and move to the items together. Most sets then write one row instead of two. The buffer
    holds them as Latin-1 text, because the codec takes several times as long for a state that contains bytes.
    """

    def __init__(self) -> None:
        self._recent = Lru[str]()
        """Values that were read from the items."""
        self._is_guarded = False
        self._misses = 0
        """How many reads have needed the store, counted anew when a small part has dropped several values."""
        self._is_small = False
        """Whether the last try to read all values has found them few enough."""

    def initial_state(self) -> dict[str, Any]:
        """Start with an empty buffer."""
        return {"buffer": {}}

    @cached_property
    def _items(self) -> StoredItems:
        return StoredItems(self)

    async def _guard(self) -> None:
        """Raise `StoreError` if another cluster uses the dict."""
        await shared_of(self).guard("ringcast:Dict", "dict", self.context.key[0])
        self._is_guarded = True

    def _in_memory(self, key: str) -> bytes | None:
        buffered: str | None = self.state["buffer"].get(key)
        return self._recent.get(key) if buffered is None else buffered.encode("latin-1")

    def _all_in_memory(self, keys: list[str]) -> dict[str, bytes]:
        return {key: value for key in keys if (value := self._in_memory(key)) is not None}

    def _buffered(self) -> dict[str, bytes]:
        return {key: text.encode("latin-1") for key, text in self.state["buffer"].items()}

    async def get(self, key: str) -> bytes | None:
        """See `Part`. A recent value is returned without the work of a bulk read."""
        return (self._is_guarded and self._in_memory(key)) or await super().get(key)

    async def _read(self, keys: list[str]) -> dict[str, bytes]:
        if not self._is_guarded:
            await self._guard()
        found = self._all_in_memory(keys)
        if len(found) < len(keys):
            self._misses += 1
            if self._misses == READ_AHEAD_AT:
                await self._read_ahead()
                found = self._all_in_memory(keys)
        if len(found) < len(keys):
            for key, value in (await self._items.find([key for key in keys if key not in found])).items():
                found[key] = value
                self._recent.set(key, value, RECENT_BYTES)
        return found

    async def _read_ahead(self) -> None:
        """Read all values into memory if they are few, which costs little more than reading one."""
        stored = await self._items.all_if_few()
        self._is_small = stored is not None
        for key, value in stored or ():
            self._recent.set(key, value, RECENT_BYTES)

    async def set(self, *keys_and_values: Any) -> None:
        """Store small values, each after its key. Unlike a dict, such arguments need no copy in a local call."""
        if not self._is_guarded:
            await self._guard()
        items = self._items  # a store without items fails the first set, not a later one
        buffer = self.state["buffer"]
        size = 0
        parts = iter(keys_and_values)
        for key in parts:
            buffer[key] = next(parts).decode("latin-1")
        for key, text in buffer.items():
            size += len(key) + len(text)
        if size > BUFFER_BYTES:
            self._stage(items, self._buffered())

    async def _write(self, changes: dict[str, bytes | None], limits: Any) -> None:
        await self._guard()
        self._items.note_size(max((len(value) for value in changes.values() if value), default=0))
        self._stage(self._items, self._buffered() | changes)

    async def clear(self) -> bool:
        await self._guard()
        page, after = await self._items.page("")
        if keys := [*self.state["buffer"], *(key for key, _ in page)]:
            self._stage(self._items, dict.fromkeys(keys))
        if after is None:
            await self.context.delete_state()  # so that the row can go
        return after is None

    def _stage(self, items: StoredItems, changes: Mapping[str, bytes | None]) -> None:
        """Write changes, which include the whole buffer, with this turn's save."""
        for key in changes if self._recent.size else ():
            self._recent.discard(key)
        if self._is_small and len(changes) > READ_AHEAD_AT:
            self._misses = 0
        self.state["buffer"].clear()
        items.stage(tuple(changes.items()))

    async def _values(self) -> list[bytes]:
        await self._guard()
        buffer = self._buffered()
        stored = [value async for page in self._items.pages("") for key, value in page if key not in buffer]
        return [*stored, *buffer.values()]


# `get` changes nothing, so its turns need not encode the state to find that out.
_messages = actor_type(DictPart).messages
_messages["get"] = replace(_messages["get"], is_transaction=False)

"""Carries a store's contents from a simulation in one interpreter to a simulation in another.

SQLite would do that, but it needs a real thread, which a simulation does not have.
"""

from __future__ import annotations

import pickle
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast.stores import MemoryStore

CHANGING = ("claim", "write", "remove_rows", "remove_items")
"""The methods of a store that change what it holds."""


class Journal:
    """Notes each call that changes a `MemoryStore`, so that another process can repeat the calls.

    The methods are replaced on the instance, because a node does not use the optional features of a subclass.
    """

    def __init__(self) -> None:
        self.store = MemoryStore("journal")
        self._calls: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = []
        for name in CHANGING:
            setattr(self.store, name, self._noting(name))

    def _noting(self, name: str) -> Callable[..., Awaitable[object]]:
        method = getattr(self.store, name)

        async def call(*args: Any, **options: Any) -> object:
            result = await method(*args, **options)
            self._calls.append((name, args, options))
            return result

        return call

    def dump(self) -> bytes:
        """Return the calls so far."""
        return pickle.dumps(self._calls)


async def restore(saved: bytes) -> MemoryStore:
    """Return a store that has had the calls which `Journal.dump` has returned."""
    store = MemoryStore("journal")
    for name, args, options in pickle.loads(saved):
        await getattr(store, name)(*args, **options)
    return store

"""The parts of caches. Those of one cache on one node share an `Lru`, so a value may be larger than a part's share.

A caller that misses a key gets a *token*, without which it cannot store what it has made. Each change of the key voids
the token, so a value that was computed before an invalidation is not stored after it.
"""

import asyncio
import itertools
import math
from collections import defaultdict
from typing import Any

from ringcast._timing.clock import monotonic

from ....actors.context import Timer
from ....discovery.member import View
from ...activation.context.activation_context import cell_of
from ...flow.wakeup import Signal
from ..shared import Shared, SharedObjectService, shared_of
from .lru import Lru
from .parts import PARTS, Part

SWEEP = 60.0
"""Minimum seconds between a part's searches for expired values."""

TOKENS_MAX = 1024
"""The tokens that a part keeps. Beyond that it voids the oldest, which usually belongs to a caller that has failed."""

TOKEN_WAIT = 24 * 3600.0
"""Seconds for which an empty part stays for the holder of its newest token, who may still be making a value."""


class _Memory:
    """One node's share of one cache."""

    def __init__(self) -> None:
        self.keys: defaultdict[int, dict[str, None]] = defaultdict(dict)
        """The keys of each part."""
        self.lru = Lru[tuple[int, str]](lambda key: self.keys[key[0]].pop(key[1]))
        self.share: float | None = None
        """The fraction of the parts that this node owns, if it is known for the current view."""
        self.parts = 0
        """The number of active parts. The memory ends with the last."""


class Caches(SharedObjectService):
    """A node's cached values."""

    name = "caches"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self.memories: defaultdict[str, _Memory] = defaultdict(_Memory)
        self.making: dict[tuple[str, str, str | None], tuple[asyncio.Future[bytes], Signal]] = {}
        """The calls of `Cache.get_or` that others on this node wait for, by cache, key and token."""

    def view_changed(self, view: View) -> None:
        """Have the budgets recomputed."""
        for memory in self.memories.values():
            memory.share = None

    def snapshot(self) -> list[dict[str, Any]]:
        """Return ``name``, ``values`` and ``bytes`` of what this node holds of each cache."""
        return [
            {"name": name, "values": sum(map(len, memory.keys.values())), "bytes": memory.lru.size}
            for name, memory in self.memories.items()
        ]


class CachePart(Part, name="ringcast:Cache"):
    """A part of a cache. It goes idle only when it is empty."""

    def __init__(self) -> None:
        """Start empty: another node may have owned the part since it was last here."""
        self._name, self._number = self.context.key
        self._memories = shared_of(self).service(Caches).memories
        self._memory = self._memories[self._name]
        self._memory.parts += 1
        self._keys = self._memory.keys[self._number]
        self._sweeper: Timer | None = None
        self._tokens: dict[str, str] = {}
        self._token_numbers = itertools.count()
        self._tokens_until = 0.0
        self._clear()

    @property
    def __holds_data__(self) -> bool:
        """Whether there is a value, or one may be on its way; see `idle_sweep`."""
        return bool(self._keys or (self._tokens and monotonic() < self._tokens_until))

    async def on_stop(self, reason: str) -> None:
        """Free the memory."""
        self._clear()
        self._memory.parts -= 1
        if not self._memory.parts:
            del self._memories[self._name]

    async def clear(self) -> bool:
        self._clear()
        return True

    async def pop(self, key: str) -> bytes | None:
        """See `Part`. This voids the token even if there is no value yet."""
        self._tokens.pop(key, None)
        return await super().pop(key)

    async def look_up(self, key: str) -> tuple[bytes | None, str]:
        """Return a value or None, and the token for `fill`."""
        if key not in self._tokens:
            if len(self._tokens) >= TOKENS_MAX:
                del self._tokens[next(iter(self._tokens))]
            self._tokens[key] = f"{self.context.epoch} {next(self._token_numbers)}"
        self._tokens_until = monotonic() + TOKEN_WAIT
        return await self.get(key), self._tokens[key]

    async def fill(self, key: str, token: str, value: bytes, limits: Any) -> bytes | None:
        """Store a value if the token is valid. Otherwise return the value that the key has instead, if any."""
        if self._tokens.get(key) != token:
            return await self.get(key)
        await self._write({key: value}, limits)
        return None

    def _clear(self) -> None:
        self._tokens.clear()
        for key in list(self._keys):
            self._memory.lru.discard((self._number, key))

    async def sweep(self) -> None:
        """Free expired values."""
        if not await self._values() and self._sweeper is not None:
            self._sweeper.cancel()
            self._sweeper = None

    async def _read(self, keys: list[str]) -> dict[str, bytes]:
        lru = self._memory.lru
        now = monotonic()
        return {key: value for key in keys if (value := lru.get((self._number, key), now)) is not None}

    async def _write(self, changes: dict[str, bytes | None], limits: Any) -> None:
        lru = self._memory.lru
        for key, value in changes.items():
            self._tokens.pop(key, None)
            if value is None:
                lru.discard((self._number, key))
                continue
            ttl, max_bytes = limits
            if lru.set((self._number, key), value, max_bytes * self._share(), monotonic() + (ttl or math.inf)):
                self._keys[key] = None
            if ttl and self._sweeper is None:
                self._sweeper = self.context.every(max(ttl, SWEEP), self.sweep)

    def _share(self) -> float:
        if self._memory.share is None:
            cell = cell_of(self)
            owners = [cell.host.classes.owner_or_none(cell.actor_class, (self._name, part)) for part in range(PARTS)]
            self._memory.share = owners.count(cell.host.node_id) / PARTS
        return self._memory.share

    async def _values(self) -> list[bytes]:
        lru = self._memory.lru
        now = monotonic()
        return [value for key in list(self._keys) if (value := lru.peek((self._number, key), now)) is not None]

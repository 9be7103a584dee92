"""`Lru`: encoded values within a budget of bytes. It reads no clock."""

import math
from collections import OrderedDict
from collections.abc import Callable


class Lru[K]:
    """Evicts the least recently used values."""

    def __init__(self, on_removed: Callable[[K], object] | None = None) -> None:
        """Start empty. `on_removed` is called with the key of each value that goes, for whatever reason."""
        self.size = 0
        self._entries: OrderedDict[K, tuple[bytes, float]] = OrderedDict()
        self._on_removed = on_removed

    def peek(self, key: K, now: float = 0.0) -> bytes | None:
        """Return a value that has not expired, without counting this as a use."""
        value, expires = self._entries.get(key, (None, math.inf))
        if expires <= now:
            self.discard(key)
            return None
        return value

    def get(self, key: K, now: float = 0.0) -> bytes | None:
        """Return a value that has not expired."""
        if (value := self.peek(key, now)) is not None:
            self._entries.move_to_end(key)
        return value

    def set(self, key: K, value: bytes, budget: float, expires: float = math.inf) -> bool:
        """Replace a value, and evict others down to `budget`. Return False if it alone is too large to be kept."""
        self.discard(key)
        if len(value) > budget:
            return False
        self._entries[key] = value, expires
        self.size += len(value)
        while self.size > budget:
            self.discard(next(iter(self._entries)))
        return True

    def discard(self, key: K) -> None:
        """Remove a value if it is there."""
        if (entry := self._entries.pop(key, None)) is not None:
            self.size -= len(entry[0])
            if self._on_removed is not None:
                self._on_removed(key)

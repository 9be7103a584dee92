"""The trace of a simulation and its hash, used to check determinism.

Every callback is recorded with its time, loop and name, and every delivered packet with its time, address and checksum.
With `is_kept` all entries are retained, so two diverging runs can be compared.
"""

import marshal
from asyncio import Handle
from functools import partial
from hashlib import blake2b
from typing import Any
from zlib import crc32

CHUNK = 2048
"""Entries that are hashed at a time."""

Entry = tuple[float, str, str | int]
"""The world time, a loop's name or an address, and a callback's name or a packet's checksum."""


class Trace:
    """The trace of one simulation.

    Attributes:
        is_kept: Whether entries are retained after hashing.
        entries: All entries if `is_kept`, otherwise the entries not hashed yet.
        count: The number of entries hashed.
    """

    def __init__(self, is_kept: bool = False) -> None:
        self.is_kept = is_kept
        self.entries: list[Entry] = []
        self.count = 0
        self._hash = blake2b(digest_size=16)
        self._hashed = 0

    def called(self, now: float, where: str, handle: Handle) -> None:
        """Record a callback."""
        self.entries.append((now, where, name_of(handle._callback)))  # type: ignore[attr-defined]
        if len(self.entries) - self._hashed >= CHUNK:
            self._hash_pending()

    def arrived(self, now: float, where: str, data: bytes) -> None:
        """Record a delivered packet."""
        self.entries.append((now, where, crc32(data)))

    def digest(self) -> str:
        """Return the hash of everything until now."""
        self._hash_pending()
        return self._hash.hexdigest()

    def _hash_pending(self) -> None:
        fresh = self.entries[self._hashed :]
        self._hash.update(marshal.dumps(fresh, 2))  # later versions also encode which objects are shared
        self.count += len(fresh)
        if self.is_kept:
            self._hashed = len(self.entries)
        else:
            self.entries.clear()


def name_of(callback: Any) -> str:
    """Return a name for a callback that contains no memory address, and so is the same in every run."""
    name = getattr(callback, "__qualname__", None)
    if name is not None:
        return str(name)
    if isinstance(callback, partial):
        return name_of(callback.func)
    return type(callback).__name__

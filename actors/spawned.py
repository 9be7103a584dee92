"""Keys of spawned actors: a marker, and the actor's path in the supervision tree."""

from __future__ import annotations

from typing import cast

SPAWNED = "\0spawned"
"""First part of the key of a spawned actor; user keys may not begin with it."""


def is_spawned(key: object) -> bool:
    """Return whether `key` names a spawned actor. The whole shape is checked, because clients can send any key."""
    if not isinstance(key, tuple):
        return False
    parts = cast("tuple[object, ...]", key)
    return len(parts) == 2 and parts[0] == SPAWNED and isinstance(parts[1], str)


def key_under_root(name: str) -> tuple[str, str]:
    """Return the key of the actor that application code has spawned with a name."""
    return SPAWNED, f"/{name}"

"""Actor keys as applications write them, and the plain form that identifies the actor."""

from __future__ import annotations

from enum import Enum
from typing import Any, TypeAlias, cast
from uuid import UUID

ActorKey: TypeAlias = "str | int | bytes | UUID | Enum | tuple[ActorKey, ...]"
"""The key of a keyed actor. An enum member stands for its value."""

_PLAIN = frozenset({str, int, bool, bytes, UUID})


def plain_key(key: object) -> Any:
    """Convert enum members and subclass instances to the built-in types, so that equal keys are sent alike.

    An invalid key is returned unchanged, for `check_key` to reject.
    """
    if type(key) in _PLAIN:
        return key
    match key:  # the base class's methods are used, because a subclass may override its conversions
        case str():
            return str.__str__(key)
        case int():
            return int.__int__(key)
        case bytes():
            return bytes(memoryview(key))
        case UUID():
            return UUID(int=key.int)
        case tuple():
            return tuple(map(plain_key, cast("tuple[object, ...]", key)))
        case Enum():
            return plain_key(key.value)
        case _:
            return key

"""Keys of spawned actors: a marker, and the actor's path in the supervision tree."""

from typing import Any, NamedTuple, cast

from .keys import plain_key

SPAWNED = "\0spawned"
"""First part of the key of a spawned actor; user keys may not begin with it."""


class ParentPath(NamedTuple):
    """The actor below which a child is looked up.

    Attributes:
        path: Its path in the supervision tree, such as ``/Home/cellar``.
        class_name: The wire name of its class; empty if any class will do.
    """

    path: str
    class_name: str = ""


def is_spawned(key: object) -> bool:
    """Return whether `key` names a spawned actor. The whole shape is checked, because clients can send any key."""
    if not isinstance(key, tuple):
        return False
    parts = cast("tuple[object, ...]", key)
    return len(parts) == 2 and parts[0] == SPAWNED and isinstance(parts[1], str)


def key_of_named(name: str, parent: ParentPath | None = None) -> tuple[str, str]:
    """Return the key of the actor that was spawned with a name, by `parent` or else outside any actor."""
    parent_path = "" if parent is None else parent.path
    return SPAWNED, f"{parent_path}/{name}"


def display(type_name: str, key: Any) -> str:
    """Return an actor's display name: ``shop:Cart['ann']``, or ``shop:Worker(name)`` if spawned."""
    if is_spawned(key):
        return f"{type_name}({key[1]})"
    return f"{type_name}[{plain_key(key)!r}]"

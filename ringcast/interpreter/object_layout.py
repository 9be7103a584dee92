"""Tells where the instances of a class hold their data: in a ``__dict__``, in slots, or out of Python's sight."""

import functools
import inspect

_TRANSPARENT_MODULES = ("builtins", "collections", "types")
"""Their classes are written in C, as are those of msgspec, but show all their data as elements or as attributes."""


def has_instance_dict(cls: type) -> bool:
    """Return whether the instances of a class have a ``__dict__``. Unlike `hasattr`, this runs none of their code."""
    return cls.__dictoffset__ != 0


@functools.lru_cache(256)
def visible_slots(cls: type) -> tuple[str, ...] | None:
    """Return the names of a class's slots, or None if an extension module may hold further data in its instances."""
    names: list[str] = []
    for base in cls.__mro__:
        members = vars(base)
        is_allocated_in_c = inspect.isbuiltin(members.get("__new__"))
        is_transparent = base.__module__ in _TRANSPARENT_MODULES or base.__module__.startswith("msgspec")
        if is_allocated_in_c and not is_transparent:
            return None
        names += [name for name, member in members.items() if inspect.ismemberdescriptor(member)]
    return tuple(name for name in names if name != "__dict__")

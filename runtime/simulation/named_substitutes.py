"""Lets the substitutes in an application's modules be pickled by name.

A script's function is sent to a worker by value, with the globals that it uses. In a simulation those may be
substitutes, which refer to the whole world. Their names are loaded as the substitutes of the running simulation, and
outside of one as the real objects.
"""

import pkgutil
from collections.abc import Callable
from typing import Any

installed: dict[str, object] = {}
"""The substitutes of the running simulation, by the names of the real objects, such as ``time`` or ``time:sleep``."""


def substitute_named(name: str) -> object:
    """Return what stands for a module, or for one of its attributes, at this moment."""
    return installed[name] if name in installed else pkgutil.resolve_name(name)


class NamedSubstitute:
    """A substitute for a function."""

    def __init__(self, name: str, function: Callable[..., object]) -> None:
        self._name = name
        self._function = function
        self.__name__ = self.__qualname__ = name.partition(":")[2]

    def __call__(self, *args: object, **kwargs: object) -> object:
        return self._function(*args, **kwargs)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the name."""
        return substitute_named, (self._name,)


def __getattr__(name: str) -> object:
    """Return the stand-ins of `dates`, which name this module as theirs. A class is pickled by module and name."""
    if name in ("date", "datetime"):
        return substitute_named(f"datetime:{name}")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

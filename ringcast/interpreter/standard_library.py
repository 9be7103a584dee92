"""The private names that ringcast uses in `dataclasses`, `enum`, `ssl` and `traceback`."""

import dataclasses
import sys
from collections.abc import Callable, Mapping
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    import ssl

GENERATED_GETSTATE: Final[object] = getattr(dataclasses, "_dataclass_getstate", None)
"""The ``__getstate__`` that a frozen dataclass with slots is given."""


def cached_members(cls: type[Enum]) -> Mapping[Any, Enum]:
    """Return an enum's members by value, with each combination of flags that has ever been made."""
    return cls._value2member_map_


def inner_tls_object(tls: ssl.SSLObject) -> ssl.SSLObject:
    """Return the object of C to which `SSLObject.read` and `write` only delegate."""
    return getattr(tls, "_sslobj", tls)


def change_message(printed: Any, change: Callable[[str], str]) -> None:
    """Change the message that a `traceback.TracebackException` will print."""
    printed._str = change(printed._str)


def replaced_instance() -> object:
    """In a dataclass's ``__new__``, return the instance that `dataclasses.replace` is copying, or else None."""
    frame = sys._getframe(2)
    is_replace = frame.f_globals.get("__name__") == "dataclasses" and frame.f_code.co_name in ("replace", "_replace")
    return frame.f_locals[frame.f_code.co_varnames[0]] if is_replace else None

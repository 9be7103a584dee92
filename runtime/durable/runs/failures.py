"""Stores the exception of a step, and raises it again as the class that the handler catches.

A class that was made in a function, as botocore makes its errors, has no name by which it could be imported. Such an
exception is stored as its nearest base class that has one, and gets its own class back if this process has that.
"""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from ringcast.errors import RemoteError

from ...codec.exceptions import error_from_wire, error_to_wire

if TYPE_CHECKING:
    from ...codec.codec import Codec

_raised: weakref.WeakValueDictionary[str, type[BaseException]] = weakref.WeakValueDictionary()
"""The last class of each name that was stored as a base class. Several may have one name."""


def stored_error(error: BaseException, node: str, codec: Codec) -> list[Any]:
    """Return an exception's wire form."""
    wire: list[Any] = error_to_wire(error, node, codec)
    if isinstance(error, RemoteError) or type(error_from_wire(wire, codec)) is not RemoteError:
        return wire
    for base in type(error).__mro__[1:]:
        with contextlib.suppress(Exception):  # a mixin, or a class whose `__new__` needs arguments
            if issubclass(base, Exception):
                plain = base.__new__(base)
                plain.args = error.args
                vars(plain).update(vars(error))
                body = error_to_wire(plain, node, codec, has_traceback=False)[3]
                if type(error_from_wire([*wire[:3], body], codec)) is base:
                    _raised[wire[0]] = type(error)
                    return [*wire[:3], body]
    return wire


def raised_again(wire: list[Any], codec: Codec) -> BaseException:
    """Return the exception of a `stored_error`."""
    error = error_from_wire(wire, codec)
    if not isinstance(error, RemoteError) and _name(type(error)) != wire[0]:
        found = _raised.get(wire[0]) or next((cls for cls in _heirs(type(error)) if _name(cls) == wire[0]), None)
        if found is not None and issubclass(found, type(error)):
            own = found.__new__(found)
            own.args = error.args
            vars(own).update(vars(error))
            return own
    return error


def explain_lost_attribute(error: BaseException, failure: BaseException) -> None:
    """Add the remedy to an error that comes from an attribute which a step's stored exception lacks."""
    if isinstance(error, AttributeError) and error.obj is failure:
        error.add_note(
            f"A step's exception is stored, and {error.name!r} could not be. Catch it inside the step's function, and "
            f"return or raise only the data that the run needs"
        )


def _name(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def _heirs(cls: type[BaseException]) -> Iterator[type[BaseException]]:
    for heir in reversed(cls.__subclasses__()):
        yield heir
        yield from _heirs(heir)

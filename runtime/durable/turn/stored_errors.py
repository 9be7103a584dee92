"""Stores the exception of a step, and raises it again as the class that the handler catches.

A class that was made in a function, as botocore makes its errors, has no name by which it could be imported. Such an
exception is stored as its nearest base class that has one, and gets its own class back if this process has that. One
that is too large is stored in the same way, with the beginning of its message.
"""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CodecError, RemoteError, RingcastError

from ....actors.run_handle import FINAL
from ...codec.exceptions import error_from_wire, error_to_wire
from ..rows.printable import printable

if TYPE_CHECKING:
    from ...codec.codec import Codec

_raised: weakref.WeakValueDictionary[str, type[BaseException]] = weakref.WeakValueDictionary()
"""The last class of each name that was stored as a base class. Several may have one name."""

_UNSTORED = "why_unstored"

TEXT_MAX = 16_384
"""The characters that are kept of an exception's message, and of its traceback."""


def stored_error(error: BaseException, node: str, codec: Codec, most: int) -> list[Any]:
    """Return an exception's wire form. Its arguments and attributes are kept if they take at most `most` bytes."""
    name, text, traceback, body = cast("list[Any]", error_to_wire(error, node, codec))
    wire = [printable(name), printable(text[:TEXT_MAX]), printable(traceback[-TEXT_MAX:]), body]
    is_large = (size := len(body or b"")) > most
    if not is_large and (isinstance(error, RemoteError) or type(error_from_wire(wire, codec)) is not RemoteError):
        return wire
    args, attributes = error.args, vars(error)
    if is_large:
        args = (f"{wire[1][:1000]}… (cut off: the exception takes {size} bytes, and a run stores {most})",)
        attributes = {name: value for name, value in attributes.items() if _is_small(value, codec, most // 64)}
    for base in type(error).__mro__[0 if is_large else 1 :]:
        with contextlib.suppress(Exception):  # a mixin, or a class whose `__new__` needs arguments
            if issubclass(base, Exception):
                plain = base.__new__(base)
                plain.args = args
                vars(plain).update(attributes)
                body = error_to_wire(plain, node, codec, has_traceback=False)[3]
                if type(error_from_wire([*wire[:3], body], codec)) is base and len(cast("bytes", body)) <= 2 * most:
                    _raised[wire[0]] = type(error)
                    return [*wire[:3], body]
    return [*wire[:3], None]


def _is_small(value: object, codec: Codec, most: int) -> bool:
    with contextlib.suppress(Exception):
        return len(codec.pack(value)) <= most
    return False


def has_lost_its_class(wire: list[Any], error: BaseException) -> bool:
    """Return whether an exception came back from `raised_again` as a stand-in, although it had a class when stored."""
    return type(error) is RemoteError and wire[3] is not None and wire[0] != _name(RemoteError)


def mark_final(error: BaseException) -> BaseException:
    """Mark an error as the end of a call, so that no step takes it for a failure to reach the actor."""
    if isinstance(error, RingcastError):
        vars(error)[FINAL] = True
    return error


def is_final(error: BaseException) -> bool:
    """Return whether an error is known to be the end of a call, which asking again would only repeat."""
    return not isinstance(error, RingcastError) or isinstance(error, RemoteError) or FINAL in vars(error)


def unstored_result(handler: str, reason: str, detail: str) -> CodecError:
    """Return the error that stands for the result of a run that is done. `reason` must be fit for an HTTP user."""
    error = CodecError(f"{handler} has completed, but its result cannot be stored, because {reason}: {detail}")
    vars(error).update({FINAL: True, _UNSTORED: reason})
    return error


def why_unstored(error: BaseException) -> str | None:
    """Return the reason of an `unstored_result`, or None for any other error."""
    return vars(error).get(_UNSTORED)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions in a group, or else the one."""
    if isinstance(error, BaseExceptionGroup):
        for part in cast("BaseExceptionGroup[BaseException]", error).exceptions:
            yield from leaves(part)
    else:
        yield error


def causes(error: BaseException) -> list[BaseException]:
    """Return an exception with all that have led to it."""
    found, waiting = {id(error): error}, [error]
    while waiting:
        last = waiting.pop()
        for one in (*leaves(last), last.__cause__, last.__context__):
            if one is not None and id(one) not in found:
                found[id(one)] = one
                waiting.append(one)
    return list(found.values())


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

"""Compares the constructor arguments with which an actor runs to those that the code gives it now.

Their encoded forms do not decide it: a set's order differs by process, and a ref names the node where it was made. And
an argument such as the time of day differs at each evaluation, without any change to the code. So the code is evaluated
twice, and only a part on which both evaluations agree can have changed, however deep it lies in a record.

That misses a part that differs by the minute or by the node. But a release replaces every node, so an actor sees at
most two releases before it must get that of its own node. A third value on one node therefore needs no restart.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Mapping
from enum import Enum
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CodecError

from ....actors.ref import is_ref
from ....actors.signatures import why_not_bound

if TYPE_CHECKING:
    from ...codec.codec import Codec

Arguments = tuple[tuple[Any, ...], dict[str, Any]]


def arguments_in(codec: Codec, spec: bytes) -> Arguments:
    """Decode the arguments in a row's spec. Raise `CodecError` if this node lacks one of their classes."""
    args, kwargs = codec.unpack(codec.unpack(spec)[0])
    return tuple(args), kwargs


def fits(cls: type[Any], arguments: Arguments) -> bool:
    """Return whether a class's constructor takes that many arguments, and those keywords."""
    args, kwargs = arguments
    if cls.__init__ is object.__init__:
        return not (args or kwargs)
    return why_not_bound(cls.__init__, len(args), *kwargs) is None


def changed_argument(
    codec: Codec, running: bytes, first: bytes, second: bytes, earlier: bytes | None = None
) -> str | None:
    """Name an argument that has changed, without its value, which may be a secret. Return None if there is none.

    Args:
        codec: Decodes the specs.
        running: The spec with which the actor runs.
        first: The spec that the code gives now.
        second: The spec of a later evaluation of the same code.
        earlier: The spec with which it ran before on its node, if that was another.
    """
    try:
        values = [_by_name(arguments_in(codec, spec)) for spec in (running, first, second, earlier or running)]
    except CodecError:
        return "a class of its arguments"
    with contextlib.suppress(RecursionError):  # an object that contains itself
        for name in values[0] | values[1]:
            if _has_changed(codec, *(arguments.get(name, _ABSENT) for arguments in values)):
                return f"argument {name}"
    return None


_ABSENT = "\0absent"


def _by_name(arguments: Arguments) -> dict[str, Any]:
    return {str(number): value for number, value in enumerate(arguments[0], 1)} | arguments[1]


def _has_changed(codec: Codec, old: object, new: object, again: object, earlier: object) -> bool:
    if _is_same(codec, old, new):
        return False
    olds, news, agains = _parts(old), _parts(new), _parts(again)
    if olds is None or news is None or agains is None:
        is_steady = _is_same(codec, new, again)
    elif (is_steady := news.keys() == agains.keys()) and type(old) is type(new) and olds.keys() == news.keys():
        earliers = {**olds, **(_parts(earlier) or {})}
        return any(_has_changed(codec, olds[key], news[key], agains[key], earliers[key]) for key in news)
    return is_steady and (_is_same(codec, earlier, old) or _is_same(codec, earlier, new))


def _is_same(codec: Codec, one: object, other: object) -> bool:
    if type(one) is not type(other):
        return False
    with contextlib.suppress(Exception):  # the application's `__eq__` may raise, or return an array
        if (one == other) is True:
            return True
    parts, others = _parts(one), _parts(other)
    if parts is not None and others is not None:
        return parts.keys() == others.keys() and all(_is_same(codec, parts[key], others[key]) for key in parts)
    with contextlib.suppress(CodecError):
        return codec.digest(one) == codec.digest(other)
    return False


def _parts(value: object) -> Mapping[Any, object] | None:
    """Return the items of a container, or the attributes of a record or plain object; None for any other value."""
    if isinstance(value, Mapping):
        return cast("Mapping[Any, object]", value)
    if isinstance(value, list | tuple):
        return dict(enumerate(cast("list[object]", value)))
    if callable(value) or is_ref(value) or isinstance(value, Enum):
        return None
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name, _ABSENT) for field in dataclasses.fields(value)}
    if (names := getattr(value, "__struct_fields__", None)) is not None:  # msgspec
        return {name: getattr(value, name) for name in names}
    attributes: dict[str, object] = getattr(value, "__dict__", {})
    return {**attributes, **(getattr(value, "__pydantic_extra__", None) or {})} or None

"""Reads and replaces the contents of the containers and records that a state is made of.

A *record* is a dataclass, a `msgspec.Struct` or a model of pydantic. The *parts* of a list, a tuple or a deque are its
elements, given as a list. Those of a dict or a record are its values, given as a dict by key or by field. Any other
value, such as a set or an array, has no parts here, and is treated as a whole.
"""

import contextlib
import functools
import sys
from collections import deque
from collections.abc import Iterable
from typing import Any

SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
"""The types whose values are immutable and refer to nothing, so that their identity never matters."""

_SEQUENCES = frozenset({list, tuple, deque})
_RECORD_MARKERS = ("__dataclass_fields__", "__struct_fields__", "model_fields")
_ABSENT = object()


def is_composite(value: object) -> bool:
    """Return whether a value is anything but a number, a text, bytes or None."""
    return type(value) not in SCALARS


def parts_of(value: Any) -> Any:
    """Return the parts of a container or a record as a new list or dict. Return None for any other value."""
    cls = value.__class__
    if cls in _SEQUENCES:
        return list(value)
    if dict in cls.__mro__:
        return dict(value)
    slots = _record_slots(cls)
    if slots is None:
        return None
    parts: dict[str, Any] = dict(getattr(value, "__dict__", {}))
    if slots:
        parts |= {name: getattr(value, name) for name in slots if hasattr(value, name)}
    return parts


@functools.lru_cache(256)
def _record_slots(cls: Any) -> tuple[str, ...] | None:
    """Return the names of a record's fields that lie outside its ``__dict__``. None if the class is no record."""
    if not any(hasattr(cls, marker) for marker in _RECORD_MARKERS):
        return None
    names: list[str] = [name for base in cls.__mro__ for name in base.__dict__.get("__slots__", ())]
    return tuple(name for name in names if name not in ("__dict__", "__weakref__"))


def values_in(parts: Any) -> Iterable[object]:
    """Return the values in a result of `parts_of`, which is a list or a dict."""
    values: Iterable[object] = parts.values() if parts.__class__ is dict else parts
    return values


def are_same_objects(parts: Any, others: Any) -> bool:
    """Return whether two results of `parts_of` have the very same composite objects in the same places."""
    pairs = zip(values_in(parts), values_in(others), strict=False)
    return len(parts) == len(others) and all(part is other or not is_composite(part) for part, other in pairs)


def with_parts(target: Any, parts: Any, template: object) -> Any:
    """Give a container or a record these parts in place, and return it. For a tuple, a new one may be returned.

    Args:
        target: The object to change.
        parts: Its new parts, in the form that `parts_of` gives. They may be consumed.
        template: An object of the same class with equal parts. It shows which fields of a record go into ``__dict__``.
    """
    cls: type = target.__class__
    if cls is tuple:
        scalars_are_equal = (new == old for new, old in zip(parts, target, strict=True) if type(new) in SCALARS)
        is_unchanged = are_same_objects(parts, target) and all(scalars_are_equal)
        return target if is_unchanged else tuple(parts)
    if cls in _SEQUENCES or issubclass(cls, dict):
        return refill(target, parts)

    # It is a record. Its own `__setattr__` is bypassed, since that may validate, or refuse because it is frozen.
    if hasattr(target, "__dict__"):
        refill(vars(target), {name: parts.pop(name) for name in vars(template)})
    assign = setattr if hasattr(target, "__struct_fields__") else object.__setattr__
    for name, part in parts.items():
        if getattr(target, name, _ABSENT) is not part:
            with contextlib.suppress(AttributeError):  # a frozen Struct, whose field cannot have changed
                assign(target, name, part)
    return target


def refill(container: Any, content: Any) -> Any:
    """Replace all that is in a list, a deque, a bytearray, a set or a dict, and return the container."""
    container.clear()
    # The class decides, because a dict of the application may answer to every attribute's name.
    if hasattr(container.__class__, "extend"):
        container.extend(content)
    else:
        container.update(content)
    return container


def copy_into_array(target: Any, source: Any) -> bool:
    """Copy `source` into a NumPy array. Return False if `target` is none, is read-only, or has another shape."""
    ndarray = getattr(sys.modules.get("numpy"), "ndarray", None)  # If NumPy is not imported, there are no arrays.
    if ndarray not in target.__class__.__mro__:
        return False
    if (target.shape, target.dtype) != (source.shape, source.dtype) or not target.flags.writeable:
        return False
    target[...] = source
    return True

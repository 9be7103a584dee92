"""Find which part of a value cannot be serialized, for the error message.

The codec sees one leaf at a time, so it knows why packing failed but not where. `explain` starts at the root and
descends into the first part that fails on its own, until no part does. This packs parts repeatedly, which is acceptable
because it runs only after an error.
"""

import reprlib
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from types import ModuleType
from typing import Any, cast

from ringcast.errors import CodecError

from .local_objects import local_reason
from .record_kind import derives, slot_names, slot_values

TOO_DEEP = "the value is nested too deeply, or contains itself"
ACTOR_REFUSED = "an actor cannot be serialized, but its ref can: pass `self.context.me` instead of `self`"

# `str(value)` would not do, because the `__str__` of Django's `SafeString` returns the object itself.
_CONVERSIONS: dict[type, str] = {str: "str.__str__(value)", dict: "dict(value)", list: "list(value)"}

_STEPS_TO_A_CYCLE = 16
"""Levels to descend into a too deeply nested value in search of a cycle."""


def how_to_convert(cls: type) -> str:
    """For a subclass of a plain type, return the beginning of a list of remedies. For other classes it is empty."""
    for base, conversion in _CONVERSIONS.items():
        if issubclass(cls, base):
            return f"convert it to a plain {base.__name__} with `{conversion}`, "
    return ""


def without_data(error: Exception) -> str:
    """Describe a failure to decode. Its `repr` can hold all the data: private, and maybe too deep to print."""
    text = str(error)
    if is_validation_error(error):
        problems = cast("Any", error).errors()
        text = "; ".join(f"{'.'.join(map(str, one['loc']))}: {one['msg']}".removeprefix(": ") for one in problems)
    return f"{type(error).__name__}: {text:.1000}".removesuffix(": ")


def is_validation_error(error: Exception) -> bool:
    """Return whether an error is pydantic's, whose text has the invalid values."""
    return derives(type(error), "pydantic_core", "ValidationError")


def explain(
    value: object, root: str, refusal: Callable[[object], str | None], written: Callable[[object], Container[str]]
) -> CodecError:
    """Return a `CodecError` with the path of the part of `value` that cannot be packed.

    Args:
        value: The value that failed. If it has since been mutated and now packs, the error says so.
        root: The start of the path, such as ``args``.
        refusal: Returns the reason why a value cannot be packed, or None if it can.
        written: Returns the steps to those fields of a record that cannot be packed alone, but with the record.
    """
    path = root
    reason = refusal(value) or "it was changed while it was being serialized"
    above: set[int] = set()
    while reason != TOO_DEEP or len(above) < _STEPS_TO_A_CYCLE:
        above.add(id(value))
        skipped = () if reason == TOO_DEEP else written(value)
        for step, part in parts_of(value):
            if id(part) in above:
                return CodecError(
                    f"{path}{step} cannot travel: the value contains itself, so it cannot be serialized",
                    f"{path}{step}",
                )
            refused = None if step in skipped else refusal(part)
            if refused is not None:
                path = path + step
                value = part
                reason = refused
                break
        else:
            # Pickle may skip any attribute, so one is at fault only if it fails for the same reason as its owner.
            hidden = ((step, part) for step, part in _other_parts(value, reason) if id(part) not in above)
            found = next(((step, part) for step, part in hidden if refusal(part) == reason), None)
            if found is None:
                break
            path = path + found[0]
            value = found[1]
    if reason == TOO_DEEP:  # no single part is at fault, so name the root
        path = root
    return CodecError(f"{path} cannot travel: {reason}", path)


def is_deeper_than(limit: int, value: object) -> bool:
    """Return whether `value` is nested more than `limit` levels deep. A cyclic value always is."""
    open_levels = [parts_of(value)]
    while open_levels:
        _, part = next(open_levels[-1], ("", open_levels))
        if part is open_levels:
            open_levels.pop()
        elif len(open_levels) > limit:
            return True
        else:
            open_levels.append(parts_of(part))
    return False


def parts_of(value: Any) -> Iterator[tuple[str, object]]:
    """Yield (path step, part) for each direct part of `value`."""
    if isinstance(value, dict):
        for key, item in cast("dict[object, object]", value).items():
            yield f"<key {_short(key)}>", key
            yield f"[{_short(key)}]", item
    elif isinstance(value, BaseException):
        yield from ((f".args[{index}]", item) for index, item in enumerate(value.args))
        yield from _attributes(value)
    elif names := _field_names(value):
        yield from _attributes(value, names)
    elif isinstance(value, list | tuple | deque):
        yield from ((f"[{index}]", item) for index, item in enumerate(cast("Iterable[object]", value)))
    elif isinstance(value, set | frozenset):
        yield from ((f"<element {_short(item)}>", item) for item in cast("Iterable[object]", value))


def _other_parts(value: object, reason: str) -> Iterator[tuple[str, object]]:
    """Yield the attributes of an object that is not itself named by `reason`, or the items of an object array."""
    kind = type(value)
    is_at_fault = reason == TOO_DEEP or f"{kind.__qualname__} cannot" in reason or local_reason(kind)
    if is_at_fault or isinstance(value, type | ModuleType) or hasattr(kind, "__class_options__"):
        return
    if (kind.__module__, kind.__name__) == ("numpy", "ndarray") and cast("Any", value).dtype.hasobject:
        yield from ((f".flat[{index}]", item) for index, item in enumerate(cast("Any", value).flat))
    attributes = {**getattr(value, "__dict__", {}), **slot_values(value, slot_names(kind))}
    yield from ((f".{name}", part) for name, part in attributes.items())


def _field_names(value: Any) -> Iterable[str]:
    """Return the names of a record's fields; none for anything else, and for classes themselves."""
    for marker in ("__dataclass_fields__", "__struct_fields__", "__pydantic_fields__", "_fields"):
        if hasattr(value.__class__, marker):
            return cast("Iterable[str]", getattr(value, marker))
    return ()


def _attributes(value: object, names: Iterable[str] = ()) -> Iterator[tuple[str, object]]:
    """Yield the named fields, then all other attributes, including a model's extra and private ones."""
    inside: dict[str, object] = {name: getattr(value, name, None) for name in names}
    for more in ("__dict__", "__pydantic_extra__", "__pydantic_private__"):
        inside.update(getattr(value, more, None) or {})
    yield from ((f".{name}", part) for name, part in inside.items())


def _short(value: object) -> str:
    try:
        return reprlib.repr(value)
    except Exception:
        return f"<{type(value).__name__}>"

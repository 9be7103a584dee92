"""Checks a received document against its shape, so that one faulty or limited node cannot break the cluster's view."""

import functools
from collections.abc import Callable
from typing import Any, Union, get_args, get_origin, get_type_hints, is_typeddict

NUMBER_MAX = 2.0**64


@functools.cache
def validator(shape: Any) -> Callable[[Any], bool]:
    """Return a function that tells whether a value has a type of `shapes`. Extra keys, of later versions, pass."""
    if is_typeddict(shape):
        fields = {name: validator(hint) for name, hint in get_type_hints(shape).items()}
        optional = shape.__optional_keys__
        return lambda value: (
            _is(value, dict)
            and all(fits(value[name]) if name in value else name in optional for name, fits in fields.items())
        )
    origin = get_origin(shape)
    parts = [validator(part) for part in get_args(shape)]
    if origin is list:
        return lambda value: _is(value, list) and all(map(parts[0], value))
    if origin is dict:
        return lambda value: _is(value, dict) and all(map(parts[0], value)) and all(map(parts[1], value.values()))
    if origin is Union:
        return lambda value: any(fits(value) for fits in parts)
    if shape in (int, float):
        return lambda value: (_is(value, int) or _is(value, shape)) and 0 <= value < NUMBER_MAX
    return lambda value: shape is Any or _is(value, shape)


def _is(value: object, cls: type) -> bool:
    return type(value) is cls

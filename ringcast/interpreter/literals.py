"""Finds the string literals of a workflow, which show the steps that it may take where a replay cannot follow it."""

from __future__ import annotations

import contextlib
import inspect
from types import CodeType, FunctionType, ModuleType
from typing import cast

OBJECTS_MAX = 5000
"""Limits a search that leads into a large library. The objects nearest to the handler come first."""


def literals_of(handler: object, actor_class: type) -> set[str]:
    """Return the strings in a handler, and in the methods, functions and constants that it names, directly or not."""
    found = [handler]
    seen = {id(handler)}
    for value in found:  # The list grows during the loop.
        for part in _parts(value, actor_class):
            if id(part) not in seen and len(found) < OBJECTS_MAX:
                seen.add(id(part))
                found.append(part)
    return {value for value in found if type(value) is str}


def _parts(value: object, actor_class: type) -> list[object]:
    """Return what a function or a tuple refers to. This runs none of the application's code."""
    if type(value) is tuple:
        return list(cast("tuple[object, ...]", value))
    if type(value) is not FunctionType:
        return []
    parts: list[object] = [inspect.unwrap(value)]
    for cell in value.__closure__ or ():
        with contextlib.suppress(ValueError):  # The variable has no value yet.
            parts.append(cell.cell_contents)
    codes = [value.__code__]
    for code in codes:
        codes += [constant for constant in code.co_consts if type(constant) is CodeType]
        named = [value.__globals__.get(name) for name in code.co_names]
        owners = [*actor_class.__mro__, *(one for one in named if type(one) is ModuleType)]
        parts += [*code.co_consts, *named]
        parts += [vars(owner).get(name) for owner in owners for name in code.co_names]
    return parts

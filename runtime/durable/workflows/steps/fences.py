"""Gives a step the new fence of a lock, if the handler has entered the block with the recorded one."""

from __future__ import annotations

import contextlib
from functools import partial
from types import FunctionType
from typing import Any, cast

DEPTH_MAX = 4
"""How deeply a fence may be nested in the arguments. The limit also ends the search in a value that contains itself."""


def with_new_fence(value: Any, recorded: int, new: int, depth: int = DEPTH_MAX) -> Any:
    """Return a step's call, or one of its arguments, with the `new` fence wherever it has the `recorded` one.

    A fence is a large number, so only the very object that the handler was given is identical to it. Lists, dicts and
    the variables of a closure are changed in place, since other code may share them.
    """
    if value is recorded:
        return new
    if not depth:
        return value
    renew = partial(with_new_fence, recorded=recorded, new=new, depth=depth - 1)
    kind = cast("object", type(value))
    if kind is partial:
        return partial(renew(value.func), *map(renew, value.args), **renew(dict(value.keywords)))
    if kind is tuple:
        return tuple(map(renew, value))
    if kind is list:
        value[:] = map(renew, value)
    elif kind is dict:
        value.update({key: renew(item) for key, item in value.items()})
    elif kind is FunctionType:
        for cell in value.__closure__ or ():
            with contextlib.suppress(ValueError):  # The variable has no value yet.
                if cell.cell_contents is recorded:
                    cell.cell_contents = new
    return value

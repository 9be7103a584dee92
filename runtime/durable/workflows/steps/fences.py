"""Gives a step the new fence of a lock, if the handler has entered the block with the recorded one."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterable
from functools import partial
from types import FunctionType
from typing import Any, cast

from ..replay.unordered_sets import fields_of

DEPTH_MAX = 6
"""How deeply a fence may be nested in a step's call."""


class FenceRenewal:
    """Replaces one fence in one call. Whatever does not contain the fence is left untouched.

    A fence is a large number, so only the very object that the handler was given is identical to it.

    Attributes:
        has_seen_text: Whether a string contains the digits of the recorded fence. That may be chance, so it stays.
    """

    def __init__(self, recorded: int, new: int) -> None:
        self._recorded = recorded
        self._new = new
        self._path: list[int] = []
        self.has_seen_text = False

    def renewed(self, value: Any) -> Any:
        """Return a step's call, or a part of it, with the new fence wherever it has the recorded one."""
        if value is self._recorded:
            return self._new
        if type(value) is str:
            self.has_seen_text |= str(self._recorded) in value
        elif len(self._path) < DEPTH_MAX and id(value) not in self._path:
            self._path.append(id(value))
            value = self._with_renewed_parts(value)
            self._path.pop()
        return value

    def _changes(self, parts: Iterable[tuple[Any, Any]]) -> dict[Any, Any]:
        """Return the parts that must be replaced, by their index or name."""
        renewed = [(key, part, self.renewed(part)) for key, part in list(parts)]
        return {key: new for key, old, new in renewed if new is not old}

    def _with_renewed_parts(self, value: Any) -> Any:
        """Rebuild a tuple or a partial. Change anything else in place, since other code may share it."""
        cls = cast("Any", type(value))
        if cls is partial:
            function, args, keywords = map(self.renewed, (value.func, value.args, value.keywords))
            if function is not value.func or args is not value.args:
                return partial(function, *args, **keywords)
        elif cls is list or cls is dict:
            for key, item in self._changes(value.items() if cls is dict else enumerate[Any](value)).items():
                value[key] = item
        elif cls is FunctionType:
            self._renew_function(value)
        elif cls is tuple or (issubclass(cls, tuple) and hasattr(value, "_make")):
            if changes := self._changes(enumerate[Any](value)):
                make = getattr(value, "_make", tuple[Any, ...])
                return make(changes.get(index, item) for index, item in enumerate(value))
        elif changes := self._changes(fields_of(value)):
            is_struct = hasattr(value, "__struct_fields__")
            # msgspec is optional, and is already imported wherever a Struct exists.
            set_field = sys.modules["msgspec"].structs.force_setattr if is_struct else object.__setattr__
            for name, field in changes.items():  # The record may be frozen.
                set_field(value, name, field)
        return value

    def _renew_function(self, function: FunctionType) -> None:
        function.__defaults__ = self.renewed(function.__defaults__)
        self.renewed(function.__kwdefaults__)
        for cell in function.__closure__ or ():
            with contextlib.suppress(ValueError):  # The variable has no value yet.
                for contents in self._changes([(0, cell.cell_contents)]).values():
                    cell.cell_contents = contents

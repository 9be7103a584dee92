"""Hands a record's unknown fields on to the record that takes its place; see `unknown_fields`.

Older code may build a record anew, as `dataclasses.replace` does, and would so drop the fields of newer code. A record
takes another's place if it has the same class, and is reached by the same fields and dict keys. The items of a list
have no such identity, and inherit nothing.
"""

import copy
from typing import Any, cast

from .record_kind import RecordKind
from .records import kind_of
from .unknown_fields import carry, has_any_been_carried, unknown_fields


class Carried:
    """The unknown fields of a value and of the records in it. It is false if there are none."""

    __slots__ = ("_fields", "_inner", "_owner")

    def __init__(self, value: object) -> None:
        """Take them from a value of any type."""
        self._owner = value
        self._fields = unknown_fields(value)
        self._inner: dict[Any, Carried] = {}
        if has_any_been_carried():
            for place, part in _parts_of(value).items():
                if type(part) not in _SCALARS and (inner := Carried(part)):
                    self._inner[place] = inner

    def __bool__(self) -> bool:
        return bool(self._fields or self._inner)

    def onto[T](self, value: T) -> T:
        """Return `value` with these fields. It is not changed: whatever lacks any is copied, with the path to it.

        A place that `value` does not have is forgotten, since a record which is put there later replaces nothing.
        """
        if type(value) is not type(self._owner):
            return value
        replaced: dict[Any, object] = {}
        if self._inner:
            parts = _parts_of(value)
            for place, inner in list(self._inner.items()):
                part = parts.get(place)
                if part is inner._owner and not inner._inner:
                    continue
                if type(part) is not type(inner._owner):
                    del self._inner[place]
                elif (successor := inner.onto(part)) is not part:
                    replaced[place] = successor

        own = unknown_fields(value)
        if not replaced and self._fields.keys() <= own.keys():
            return value
        copied: Any = copy.copy(value)
        if isinstance(copied, dict):
            cast("dict[Any, object]", copied).update(replaced)
            return cast("T", copied)
        for name, part in replaced.items():
            cast("RecordKind", kind_of(type(value))).assign(copied, name, part)
        if self._fields or own:
            carry(copied, self._fields | own)
        return cast("T", copied)


_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})


def _parts_of(value: Any) -> dict[Any, object]:
    """Return the values of a dict by key, or those of a record by field."""
    if isinstance(value, dict):
        return cast("dict[Any, object]", value)
    kind = kind_of(value.__class__)
    if kind is None or not kind.is_by_name:
        return {}
    return {name: getattr(value, name, None) for name in kind.names}

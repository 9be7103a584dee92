"""Keeps the values of cached properties out of states, shared values and checkpoints, where they would go stale.

Such a value lies in the ``__dict__`` of its record, beside the fields. It is neither stored nor loaded, so its property
computes it again in each activation. Arguments and results keep theirs: a replay must see what the first pass saw.

Nothing tells a computed value from an assigned one, so both are left out. A field of the same name is stored.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from .extensions import Code, TakeApart
from .record_kind import RecordKind
from .unknown_fields import Fields, HiddenName

_derived_names: weakref.WeakKeyDictionary[type, frozenset[str]] = weakref.WeakKeyDictionary()


def is_cached(cls: type, name: str) -> bool:
    """Return whether `name` is a cached property of a class, be it that of `functools`, Django or Werkzeug."""
    member: object = next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), None)
    return any(base.__name__ == "cached_property" for base in type(member).__mro__)


def derived_names(kind: RecordKind) -> frozenset[str]:
    """Return the keys of a record's ``__dict__`` that belong to its cached properties."""
    cls = kind.cls
    names = _derived_names.get(cls)
    if names is None:
        found: set[str] = set()
        if kind.is_by_name and kind.code is not Code.ENUM:
            found = {name for base in cls.__mro__ for name in list(vars(base)) if is_cached(cls, name)}
            found.difference_update(kind.names)
        # In a message, the value of Django's property passes for an unknown field, and arrives under a hidden name.
        names = _derived_names[cls] = frozenset({*found, *map(HiddenName.of, found)})
    return names


def without_fields(kind: RecordKind, content: Any, names: frozenset[str]) -> Any:
    """Return a content without some names. It is not changed, because it may be the record's own ``__dict__``."""
    if not kind.is_content(content) or names.isdisjoint(fields := kind.fields_in(content)):
        return content
    fields = _without(fields, names)
    return content | {"__dict__": fields} if kind.code is Code.MODEL else fields


def _without(fields: Fields, names: frozenset[str]) -> Fields:
    return {name: value for name, value in fields.copy().items() if name not in names}  # a thread may add one


def leaving_out_cached(kind: RecordKind, known: TakeApart) -> TakeApart:
    """Return an encoder like that of `take_apart_record`, which leaves out the values of cached properties."""
    names = derived_names(kind)
    if not names:
        return known
    code = known[0]
    take_apart: Callable[[Any], Any] = known[1]

    def parts_of(record: object) -> object:
        name, content, *extras = take_apart(record)
        content = without_fields(kind, content, names)
        if extras and (attributes := _without(extras[0]["attributes"], names)):
            return [name, content, {"attributes": attributes}]
        return [name, content]

    return code, parts_of


def take_cached(kind: RecordKind, content: Any, attributes: Fields) -> list[object]:
    """Remove the values of cached properties from the decoded parts of a record, and return them."""
    names = derived_names(kind)
    if not names or not kind.is_content(content):
        return []
    return [fields.pop(name) for fields in (kind.fields_in(content), attributes) for name in names if name in fields]

"""Renames that a class declares itself, with pydantic's ``validation_alias`` or ``alias``.

A record that lacks a field and has one of its aliases instead was written before the rename. Its value is taken over,
as pydantic would take it from JSON. `migrate` still gets the names as they were stored.
"""

import sys
import weakref
from annotationlib import Format, get_annotations
from collections.abc import Iterator, Mapping
from typing import Any

from .record_kind import RecordKind, derives

_aliases: weakref.WeakKeyDictionary[type, list[tuple[str, str]]] = weakref.WeakKeyDictionary()


def adopt_former_names(kind: RecordKind, content: Any) -> None:
    """Move each value that a content has under an alias of a missing field to that field."""
    if not kind.is_content(content) or "pydantic" not in sys.modules:
        return
    fields = kind.fields_in(content)
    names = kind.names
    if fields.__class__ is not dict or all(name in names for name in fields):
        return
    if (aliases := _aliases.get(kind.cls)) is None:
        aliases = _aliases[kind.cls] = [(name, alias) for name in names for alias in _aliases_of(kind.cls, name)]
    for name, alias in aliases:
        if name not in fields and alias in fields and alias not in names:
            fields[name] = fields.pop(alias)
            if fields is not content and alias in (was_set := content.get("__pydantic_fields_set__", ())):
                content["__pydantic_fields_set__"] = {*was_set, name} - {alias}


def _aliases_of(cls: type[Any], name: str) -> Iterator[str]:
    for declared in _declarations(cls, name):
        if derives(declared.__class__, "pydantic.fields", "FieldInfo"):
            alias = declared.validation_alias or declared.alias
            for choice in getattr(alias, "choices", [alias]):
                first, *deeper = getattr(choice, "path", [choice])
                if isinstance(first, str) and not deeper:
                    yield first


def _declarations(cls: type[Any], name: str) -> tuple[Any, ...]:
    """Return what pydantic has collected about a field, or else the metadata of its annotation."""
    collected: Mapping[str, Any] = getattr(cls, "model_fields", None) or getattr(cls, "__pydantic_fields__", {})
    if isinstance(collected, Mapping) and name in collected:
        return (collected[name],)
    for base in cls.__mro__:
        try:
            if (hint := get_annotations(base, format=Format.FORWARDREF).get(name)) is None:
                continue
            if isinstance(hint, str):  # one at a time, because another's names may be missing
                hint = eval(hint, vars(sys.modules[base.__module__]), dict(vars(base)))
        except Exception:  # it names something that exists only for type checkers
            return ()
        return tuple(getattr(hint, "__metadata__", ()))
    return ()

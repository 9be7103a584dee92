"""Finds the fields whose default may be another at each load, such as a random token or today's date."""

from collections.abc import Iterable, Iterator
from typing import Any, get_origin

from .records import kind_of


def fields_with_factories(classes: Iterable[type]) -> set[str]:
    """Return the names of such fields in some record classes, with pydantic's private attributes."""
    return {name for cls in classes for name, factory in _factories_of(cls) if _may_vary(factory)}


def _factories_of(cls: Any) -> Iterator[tuple[str, object]]:
    defaults = reversed(getattr(cls, "__struct_defaults__", ()))  # those of the last fields
    for name, default in zip(reversed(getattr(cls, "__struct_fields__", ())), defaults, strict=False):
        yield name, getattr(default, "factory", None)
    for table in ("__dataclass_fields__", "__pydantic_fields__", "model_fields", "__private_attributes__"):
        for name, field in getattr(cls, table, {}).items():
            yield name, getattr(field, "default_factory", None)


def _may_vary(factory: object) -> bool:
    """Return False for a container such as ``list``, and for a record class, whose own fields are judged instead."""
    cls: object = get_origin(factory) or factory
    if isinstance(cls, type):
        return cls.__module__ not in ("builtins", "collections", "decimal") and kind_of(cls) is None
    return callable(factory)

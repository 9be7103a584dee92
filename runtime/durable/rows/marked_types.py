"""Applies pydantic's exclusions and serializers (*marks*) in types that are not models, such as a plain dataclass.

pydantic is given only those fields of a record that have marks. It would write the others by their declared types, and
so miss the marks of a subclass's instance. It would also reject the whole class for one type that it does not support.
"""

import contextlib
import dataclasses
import functools
import sys
from typing import (
    Any,
    ClassVar,
    Final,
    NamedTuple,
    Optional,
    TypedDict,
    cast,
    get_args,
    get_origin,
)

from ....actors.serialization_marks import (
    ALL_FIELDS,
    decorated_fields,
    decorated_methods,
    field_types,
    is_excluded,
    needs_pydantic,
)


class MarkedRecord(NamedTuple):
    """How to write a plain dataclass or a Struct that has marks.

    Attributes:
        excluded: The fields that are always left out.
        written: The fields that `adapter` writes, or None if it writes the whole record.
        adapter: pydantic's ``TypeAdapter``, or None if there are only exclusions.
        needs_record: Whether the adapter takes the record, whose methods it calls, instead of a dict of those fields.
    """

    excluded: set[str]
    written: set[str] | None
    adapter: Any
    needs_record: bool


@functools.lru_cache(1024)
def marked_record(cls: type) -> MarkedRecord | None:
    """Return how to write a plain dataclass or a Struct, or None if it has no marks."""
    if "pydantic" not in sys.modules:
        return None
    types = {name: hint for name, hint in field_types(cls).items() if get_origin(hint) is not ClassVar}
    excluded = {name for name, hint in types.items() if is_excluded(hint)}
    marked = {
        name: _supported_hint(hint) for name, hint in types.items() if name not in excluded and needs_pydantic(hint)
    }

    if hasattr(cls, "__dataclass_fields__"):
        decorated = decorated_fields(cls)  # the fields that have a method as their serializer
        if decorated:
            written = None if decorated & ALL_FIELDS else decorated.union(marked)
            return MarkedRecord(excluded, written, _dataclass_adapter(cls, types), needs_record=True)
    if not excluded and not marked:
        return None
    adapter = _new_adapter(cast("Any", TypedDict)(cls.__name__, marked, total=False)) if marked else None
    return MarkedRecord(excluded, set(marked), adapter, needs_record=False)


def adapter_if_marked(hint: Any) -> Any:
    """Return pydantic's ``TypeAdapter`` for a type such as ``list[Masked]``, or None if it has no marks."""
    try:
        hash(hint)
    except TypeError:  # such as a type with a dict as its metadata
        return _cached_adapter_if_marked.__wrapped__(hint)
    return _cached_adapter_if_marked(hint)


@functools.lru_cache(1024)
def _cached_adapter_if_marked(hint: Any) -> Any:
    return _new_adapter(_supported_hint(hint)) if needs_pydantic(hint) else None


def _dataclass_adapter(cls: type, types: dict[str, Any]) -> Any:
    """Return the adapter for a dataclass whose methods are serializers, given the types of its fields."""
    with contextlib.suppress(NameError, sys.modules["pydantic"].PydanticUserError):
        adapter = _new_adapter(cls)
        if getattr(adapter, "pydantic_complete", True):
            return adapter
    # pydantic rejects an annotation, such as a name that only type checkers import. The serializer of a class with the
    # same fields and methods takes the record as well.
    fields = [(field.name, _supported_hint(types.get(field.name, Any))) for field in dataclasses.fields(cls)]
    stand_in = dataclasses.make_dataclass(cls.__name__, fields, namespace=decorated_methods(cls))
    return _new_adapter(stand_in)


def _supported_hint(hint: Any) -> Any:
    """Return a type without ``Final``, which pydantic rejects."""
    origin: Any = get_origin(hint)
    parts = get_args(hint)
    supported_parts = tuple(_supported_hint(part) for part in parts)
    if origin is Final:
        return supported_parts[0]
    if all(new is old for new, old in zip(supported_parts, parts, strict=True)):
        return hint
    return origin[supported_parts[0] if len(supported_parts) == 1 else supported_parts]


def _new_adapter(hint: Any) -> Any:
    pydantic: Any = sys.modules["pydantic"]
    # A dataclass takes no configuration from an adapter, but it does as a part of another type.
    return pydantic.TypeAdapter(Optional[hint], config={"arbitrary_types_allowed": True})  # noqa: UP045

"""Has pydantic write the exclusions and serializers (*marks*) in types that are not its own, such as a plain dataclass.

Of a record it gets only the fields that have marks. It would write the others by their declared types, and so without
the masks of a subclass's instance. It would also refuse the whole class for one type that it does not support.
"""

from __future__ import annotations

import functools
import importlib
import sys
from typing import Any, NamedTuple, Optional

from ....actors.serialization_marks import ALL_FIELDS, decorated_fields, field_types, is_excluded, needs_pydantic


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
    types = field_types(cls)
    excluded = {name for name, hint in types.items() if is_excluded(hint)}
    marked = {name: hint for name, hint in types.items() if name not in excluded and needs_pydantic(hint)}

    if hasattr(cls, "__dataclass_fields__") and (decorated := decorated_fields(cls)):
        written = None if decorated & ALL_FIELDS else decorated.union(marked)
        return MarkedRecord(excluded, written, _new_adapter(cls), needs_record=True)
    if not excluded and not marked:
        return None
    typed_dict: Any = importlib.import_module("typing_extensions").TypedDict  # pydantic depends on it
    adapter = _new_adapter(typed_dict(cls.__name__, marked)) if marked else None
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
    return _new_adapter(hint) if needs_pydantic(hint) else None


def _new_adapter(hint: Any) -> Any:
    pydantic: Any = sys.modules["pydantic"]
    # A dataclass takes no configuration from an adapter, but it does as a part of another type.
    return pydantic.TypeAdapter(Optional[hint], config={"arbitrary_types_allowed": True})  # noqa: UP045

"""Converts the content of a stored record for a class that another library now defines.

Dataclasses and Structs are both stored as a dict of their fields, and a pydantic model as its pickle state, which has
that dict among its parts. A named tuple is stored without the names of its fields, so the decoder first takes
those from the value's stamp.
"""

from typing import Any

from .extensions import Code
from .record_kind import RecordKind, check_names

BY_NAME = frozenset({Code.DATACLASS, Code.MODEL, Code.STRUCT})
"""The codes of the records that are stored with the names of their fields."""


def is_of_model(content: Any) -> bool:
    """Return whether a dict is the content of a pydantic model."""
    return "__dict__" in content and "__pydantic_fields_set__" in content


def all_fields(content: Any) -> dict[str, Any]:
    """Return all that a content holds by name. A model's extra fields and private attributes count too."""
    if not is_of_model(content):
        return dict(content)
    extra: dict[str, Any] = content.get("__pydantic_extra__") or {}
    private: dict[str, Any] = content.get("__pydantic_private__") or {}
    return {**content["__dict__"], **extra, **private}


def recast(content: Any, kind: RecordKind) -> Any:
    """Return a content in the form of `kind`. What its class lacks is kept, and so is carried along."""
    check_names(content)
    if is_of_model(content) == (kind.code is Code.MODEL):
        return content
    fields = all_fields(content)
    if kind.code is not Code.MODEL:
        return fields
    private = {name: fields.pop(name) for name in kind.cls.__private_attributes__ if name in fields}
    return {
        "__dict__": fields,
        "__pydantic_extra__": {} if kind.cls.model_config.get("extra") == "allow" else None,
        "__pydantic_fields_set__": fields.keys() & set(kind.names),
        "__pydantic_private__": private or None,
    }

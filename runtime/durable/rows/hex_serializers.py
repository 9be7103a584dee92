"""Makes pydantic serializers that write bytes which are no UTF-8 as hexadecimal, where pydantic's own would raise.

Such a serializer has the class's own core schema, with a fallback around each place where pydantic itself writes a
value. So it stays in JSON mode, and the application's serializers and computed fields run, on the real values. Python
mode is no way out, because it skips the serializers for JSON, and would show what they mask.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, cast

Schema = dict[str, Any]
Handler = Callable[[Any], Any]
Fallback = Callable[[Any, Handler], Any]
"""Is given a value and pydantic's own way to write it, and returns what to write."""

_WRITTEN_BY_PYDANTIC = frozenset({"any", "bytes", "str", "enum", "literal", "is-instance", "function-plain", "call"})
"""The types of schemas that may be given bytes or a text, and that have no inner schema to leave them to."""

_CLASSES = frozenset({"model", "dataclass"})
_FUNCTIONS = frozenset({"function-plain", "function-wrap"})
_COLLECTIONS_OF_SCHEMAS = frozenset({"fields", "computed_fields", "choices", "definitions", "steps"})


def serializer_with_fallback(schema: Schema, fallback: Fallback, key_fallback: Fallback) -> Any:
    """Return a ``SchemaSerializer`` for a core schema, which leaves single values and keys to the fallbacks."""
    rewritten = _SchemaRewriter(fallback, key_fallback).rewrite(schema)
    build = sys.modules["pydantic_core"].SchemaSerializer
    try:
        # Otherwise pydantic-core takes the serializer that a class already has, and ignores the copy of its schema.
        return build(rewritten, _config_of(schema), _use_prebuilt=False)
    except TypeError:  # an older version, which lacks the argument; see `_with_fallback`
        return build(rewritten, _config_of(schema))


def _config_of(schema: Schema) -> Any:
    """Return the settings of the outermost class, which also apply to the values whose type is not declared."""
    definitions = {one["ref"]: one for one in schema.get("definitions", ())}
    inner: Schema | None = schema
    while inner is not None and "config" not in inner:
        inner = inner.get("schema") or definitions.get(inner.get("schema_ref"))
    return None if inner is None else inner["config"]


class _SchemaRewriter:
    """Copies a core schema, and adds the fallback. The original stays as it is."""

    def __init__(self, fallback: Fallback, key_fallback: Fallback) -> None:
        self._fallback = fallback
        self._key_fallback = key_fallback

    def rewrite(self, schema: Schema, allows_extra: bool = False) -> Schema:
        """Return the copy of a schema. `allows_extra` is the setting of the model that it is a part of."""
        if schema["type"] == "model":
            allows_extra = schema.get("config", {}).get("extra_fields_behavior") == "allow"
        copy = {key: self._rewrite_entry(key, entry, allows_extra) for key, entry in schema.items()}
        if schema["type"] == "model-fields" and allows_extra:
            copy.setdefault("extras_schema", self._any())

        own_serialization = copy.pop("serialization", None)
        reference = {"ref": copy.pop("ref")} if "ref" in copy else {}
        by_pydantic = self._with_fallback(copy)
        if own_serialization is None:
            return by_pydantic | reference
        return copy | reference | {"serialization": self._rewrite_serialization(own_serialization, by_pydantic)}

    def _rewrite_entry(self, key: str, entry: Any, allows_extra: bool) -> Any:
        if key == "keys_schema":
            return _SchemaRewriter(self._key_fallback, self._key_fallback).rewrite(entry, allows_extra)
        if key in _COLLECTIONS_OF_SCHEMAS and isinstance(entry, dict):
            return {name: self._rewrite_all(part, allows_extra) for name, part in cast("Schema", entry).items()}
        if key in _COLLECTIONS_OF_SCHEMAS or key.endswith("schema"):
            return self._rewrite_all(entry, allows_extra)
        return entry

    def _rewrite_all(self, part: Any, allows_extra: bool) -> Any:
        """Rewrite a schema, or the schemas in a list. A choice of a union may be a pair of a schema and a label."""
        if part.__class__ in (list, tuple):
            items = [self._rewrite_all(item, allows_extra) for item in part]
            return items if part.__class__ is list else tuple(items)
        return self.rewrite(part, allows_extra) if part.__class__ is dict and "type" in part else part

    def _with_fallback(self, schema: Schema) -> Schema:
        """Return what stands for a schema that has no serializer of the application."""
        if schema["type"] in _CLASSES:
            # pydantic 2.11 cannot be told to build a class's serializer anew, but does so for a `serialization`.
            return {"type": "any", "serialization": schema}
        if schema["type"] in _WRITTEN_BY_PYDANTIC:
            return schema | {"serialization": {"type": "function-wrap", "function": self._fallback, "schema": schema}}
        return schema

    def _rewrite_serialization(self, serialization: Schema, by_pydantic: Schema) -> Schema:
        """Add the fallback to what a serializer of the application returns, and to the handler that it calls."""
        if serialization["type"] == "any":
            return cast("Schema", self._any()["serialization"])
        if serialization["type"] not in _FUNCTIONS:
            return serialization
        copy = {key: self._rewrite_entry(key, entry, False) for key, entry in serialization.items()}
        copy.setdefault("return_schema", self._any())
        if serialization["type"] == "function-wrap":
            copy.setdefault("schema", by_pydantic)
        return copy

    def _any(self) -> Schema:
        return self._with_fallback({"type": "any"})

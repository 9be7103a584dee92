"""Makes pydantic serializers that write bytes as hexadecimal, unless a class asks for base64.

pydantic takes that setting from each class, and no call can override it. So such a serializer has a copy of the class's
core schema with the setting changed. A value of no declared type may be a model with a serializer of its own, and so is
left to a fallback.

It stays in JSON mode, so the application's serializers and computed fields run on the real values. Python mode would
leave the bytes as they are, but it skips the serializers for JSON, and so would reveal what they mask.
"""

import functools
import sys
from collections.abc import Callable
from typing import Any, cast

Schema = dict[str, Any]
Handler = Callable[[Any], Any]
Fallback = Callable[[Any, Handler], Any]
"""Takes a value and pydantic's own way to write it, and returns what to write."""

_UNDECLARED = frozenset({"any", "is-instance", "function-plain", "call"})
"""The types of schemas that do not say what their values are."""

_CLASSES = frozenset({"model", "dataclass"})
_FUNCTIONS = frozenset({"function-plain", "function-wrap"})
_COLLECTIONS_OF_SCHEMAS = frozenset({"fields", "computed_fields", "choices", "definitions", "steps"})


def hex_serializer(schema: Schema, fallback: Fallback, key_fallback: Fallback) -> Any:
    """Return a ``SchemaSerializer`` for a core schema, which leaves undeclared values and keys to the fallbacks."""
    rewritten = _SchemaRewriter(fallback, key_fallback).rewrite(schema)
    config = _with_hex(_config_of(schema))
    build = sys.modules["pydantic_core"].SchemaSerializer
    try:
        # Otherwise pydantic-core takes the serializer that a class already has, and ignores the copy of its schema.
        return build(rewritten, config, _use_prebuilt=False)
    except TypeError:  # an older version, which lacks the argument; see `_with_fallback`
        return build(rewritten, config)


def _with_hex(config: Schema | None) -> Schema:
    config = config or {}
    return config if config.get("ser_json_bytes") == "base64" else config | {"ser_json_bytes": "hex"}


def _config_of(schema: Schema) -> Any:
    """Return the settings of the outermost class, which also apply to the values whose type is not declared."""
    definitions = {definition["ref"]: definition for definition in schema.get("definitions", ())}
    inner: Schema | None = schema
    while inner is not None and "config" not in inner:
        inner = inner.get("schema") or definitions.get(inner.get("schema_ref"))
    return None if inner is None else inner["config"]


def _as_text(encode: Callable[[bytes], bytes], data: bytes) -> str:
    return encode(data).decode()


class _SchemaRewriter:
    """Copies a core schema, and adds the setting and the fallback. The original stays as it is."""

    def __init__(self, fallback: Fallback, key_fallback: Fallback) -> None:
        self._fallback = fallback
        self._key_fallback = key_fallback

    def rewrite(self, schema: Schema, allows_extra: bool = False) -> Schema:
        """Return the copy of a schema. `allows_extra` is the setting of the model that it is a part of."""
        if schema["type"] == "model":
            allows_extra = schema.get("config", {}).get("extra_fields_behavior") == "allow"
        copy = {key: self._rewrite_entry(key, entry, allows_extra) for key, entry in schema.items()}
        if schema["type"] in _CLASSES or "config" in schema:
            copy["config"] = _with_hex(schema.get("config"))
        if schema["type"] == "model-fields" and allows_extra:
            copy.setdefault("extras_schema", self._any_schema())

        custom_serialization = copy.pop("serialization", None)
        # Other schemas refer to this one by its "ref", which must therefore stay on the outermost wrapper.
        reference = {"ref": copy.pop("ref")} if "ref" in copy else {}
        default_schema = self._with_fallback(copy)
        if custom_serialization is None:
            return default_schema | reference
        return copy | reference | {"serialization": self._rewrite_serialization(custom_serialization, default_schema)}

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
        is_schema = part.__class__ is dict and "type" in part
        return self.rewrite(part, allows_extra) if is_schema else part

    def _with_fallback(self, schema: Schema) -> Schema:
        """Return the schema with which pydantic writes a value by itself, with the fallback where one is needed."""
        if schema["type"] in _CLASSES:
            # pydantic 2.11 cannot be told to rebuild a class's serializer, but does so for a `serialization`.
            return {"type": "any", "serialization": schema}
        if schema["type"] in _UNDECLARED:
            return schema | {"serialization": {"type": "function-wrap", "function": self._fallback, "schema": schema}}
        return schema

    def _rewrite_serialization(self, serialization: Schema, default_schema: Schema) -> Schema:
        """Add the fallback to what a serializer of the application returns, and to the handler that it calls."""
        if serialization["type"] == "any":
            return cast("Schema", self._any_schema()["serialization"])
        if serialization["type"] not in _FUNCTIONS:
            return serialization
        copy = {key: self._rewrite_entry(key, entry, allows_extra=False) for key, entry in serialization.items()}
        function = serialization["function"]
        if getattr(function, "__qualname__", "") == "EncodedBytes.encode":  # ``Base64Bytes`` returns its text as bytes
            copy["function"] = functools.partial(_as_text, function)
        copy.setdefault("return_schema", self._any_schema())
        if serialization["type"] == "function-wrap":
            copy.setdefault("schema", default_schema)
        return copy

    def _any_schema(self) -> Schema:
        return self._with_fallback({"type": "any"})

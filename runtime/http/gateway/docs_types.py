"""Puts the JSON schemas of the OpenAPI document into words and examples, for the page at ``/docs``."""

import json
from typing import Any

from .json_types import Schema

_CONSTRAINTS = {
    "minimum": "≥ {}",
    "exclusiveMinimum": "> {}",
    "maximum": "≤ {}",
    "exclusiveMaximum": "< {}",
    "multipleOf": "multiple of {}",
    "minLength": "length ≥ {}",
    "maxLength": "length ≤ {}",
    "pattern": "matches {}",
    "minItems": "length ≥ {}",
    "maxItems": "length ≤ {}",
    "uniqueItems": "unique",
    "minProperties": "size ≥ {}",
    "maxProperties": "size ≤ {}",
}
_EXAMPLE_DEPTH = 4
"""Levels of records in an example. With records that refer to each other, its size grows exponentially."""
_EMPTY: dict[str, Any] = {"string": "", "integer": 0, "number": 0, "boolean": False, "array": [], "object": {}}


def type_text(schema: Schema, default: str = "") -> str:
    """Describe a type with its constraints, as in ``array of (integer [> 0] | string)``. `default` follows it."""
    # A tuple's length shows in its items.
    implied = ("minItems", "maxItems") if "prefixItems" in schema else ()
    names = [name for name in _CONSTRAINTS if name in schema and name not in implied]
    if not names:
        return _bare_text(schema) + default
    constraints = ", ".join(_CONSTRAINTS[name].format(schema[name]) for name in names)
    return f"{_grouped(_bare_text(schema), schema)}{default} [{constraints}]"


def field_text(record: Schema, name: str) -> str:
    """Describe the type of a record's field, with its default."""
    schema = record["properties"][name]
    if name in record.get("required", ()):
        return type_text(schema)
    if "default" in schema:
        return type_text(schema, f" = {as_json(schema['default'])}")
    return f"{type_text(schema)} (optional)"


def description(schema: Schema) -> str:
    """Return a field's description, and those of the parts that have no entry of their own among the types."""
    lines = [schema.get("description", "")]
    inner = _inner(schema)
    lines += map(description, _members(schema) if inner is None else [inner])
    for name, field in schema.get("properties", {}).items():
        if text := description(field):
            lines.append(f"{name}: {text}")
    return "\n".join(filter(None, lines))


def as_json(value: Any) -> str:
    """Return JSON text in which letters of all languages stay readable."""
    return json.dumps(value, ensure_ascii=False)


def alternatives(schema: Schema, named: Schema, around: tuple[str, ...] = ()) -> list[Schema]:
    """Return the members of a union, with references resolved. Those that are `around` it are left out."""
    if "$ref" in schema:
        name = name_of(schema)
        return [] if name in around else alternatives(named[name], named, (*around, name))
    if members := _members(schema):
        return [one for member in members for one in alternatives(member, named, around)]
    return [schema]


def choices(schema: Schema) -> list[Any]:
    """Return all values of a type that is no union, or nothing if it has too many."""
    if "const" in schema:
        return [schema["const"]]
    if schema.get("type") == "null":
        return [None]
    return list(schema.get("enum", (True, False) if schema.get("type") == "boolean" else ()))


def example(schema: Schema, named: Schema, around: tuple[str, ...] = ()) -> Any:
    """Return a value in the shape of a type, for the user to fill in."""
    if "$ref" in schema:
        name = name_of(schema)
        return None if name in around or len(around) >= _EXAMPLE_DEPTH else example(named[name], named, (*around, name))
    if given := schema.get("examples") or choices(schema):
        return given[0]
    if members := _members(schema):
        return example(members[0], named, around)
    if "prefixItems" in schema:
        return [example(one, named, around) for one in schema["prefixItems"]]
    if isinstance(schema.get("items"), dict):
        item = example(schema["items"], named, around)
        return list[Any]() if item is None else [item]
    if "properties" in schema:
        needed = {name: one for name, one in schema["properties"].items() if _is_needed(schema, name)}
        return {name: example(one, named, around) for name, one in needed.items()}
    return _EMPTY.get(str(schema.get("type")))


def name_of(reference: Schema) -> str:
    """Return the name of the type to which a schema refers."""
    return str(reference["$ref"]).rpartition("/")[2]


def _is_needed(record: Schema, name: str) -> bool:
    """Return whether an example must have a field. A constant may be the tag of a union, which needs it in any case."""
    return name in record.get("required", ()) or len(choices(record["properties"][name])) == 1


def _bare_text(schema: Schema) -> str:
    if "$ref" in schema:
        return name_of(schema)
    if "const" in schema or "enum" in schema:
        return " | ".join(map(as_json, choices(schema)))
    if members := _members(schema):
        return " | ".join(_grouped(type_text(one), one) for one in members)
    if "prefixItems" in schema:
        return f"[{', '.join(map(type_text, schema['prefixItems']))}]"
    if "properties" in schema:
        return "{" + ", ".join(f"{name}: {field_text(schema, name)}" for name in schema["properties"]) + "}"
    if (inner := _inner(schema)) is not None:
        keys = f" by {_operand(type_text(schema['propertyNames']))}" if "propertyNames" in schema else ""
        return f"{schema.get('type', 'object')} of {_operand(type_text(inner))}{keys}"
    return str(schema.get("format") or schema.get("contentEncoding") or schema.get("type", "any"))


def _grouped(text: str, schema: Schema) -> str:
    """Put the text of a union or a collection in parentheses, so that what follows is not read as a part of it."""
    return f"({text})" if _members(schema) or _inner(schema) is not None else text


def _operand(text: str) -> str:
    return text if text.isidentifier() else f"({text})"


def _members(schema: Schema) -> list[Schema]:
    return schema.get("anyOf") or schema.get("oneOf") or []


def _inner(schema: Schema) -> Schema | None:
    """Return the type of a collection's items."""
    return next((schema[name] for name in ("items", "additionalProperties") if type(schema.get(name)) is dict), None)

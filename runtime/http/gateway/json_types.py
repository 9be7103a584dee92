"""`JsonType`: reads and writes the values of one type hint as JSON.

Pydantic builds the core schema of the hint. It is rewritten where pydantic has no setting for what the gateway needs:

* Bytes are base64 in the standard alphabet, except in a pydantic model, which keeps its own settings.
* The types that the codec can send and pydantic does not know get a JSON form; see `foreign_type`.
* A `Decimal` gets all digits of a JSON number; see `exact_numbers`.
* A number does not take ``true`` or ``false``.
* For a large body, each collection stops at its first wrong item.
"""

import contextlib
import dataclasses
import sys
from base64 import b64encode
from collections.abc import Callable, Iterable
from functools import cache, cached_property, partial
from typing import Any, Literal, NamedTuple, NewType, cast, get_type_hints

from pydantic import ConfigDict, PydanticUserError, TypeAdapter
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import (
    CoreConfig,
    PydanticCustomError,
    PydanticSerializationError,
    PydanticSerializationUnexpectedValue,
    SchemaSerializer,
    SchemaValidator,
    core_schema,
    to_json,
)

from ...codec.registered import Registration, registered
from .exact_numbers import as_written, reading_numbers_of, with_long_numbers_as_text, with_written_numbers

Schema = dict[str, Any]
Mode = Literal["validation", "serialization"]

CONFIG = ConfigDict(val_json_bytes="base64", allow_inf_nan=False, arbitrary_types_allowed=True)
_CORE_CONFIG = CoreConfig(val_json_bytes="base64", allow_inf_nan=False)

SMALL_BODY = 1000
"""Bytes up to which all the errors of a body are collected."""

_DESCRIBE = "ringcast"
"""The key in a core schema's metadata of the function that returns its JSON schema."""
_NOT_SCHEMAS = frozenset({"config", "default", "expected", "members", "metadata", "serialization"})
_SIMPLE_UNION = {"union", "int", "decimal", "str", "bool", "none", "literal", "function-before", "no-info"}
_COLLECTIONS = frozenset({"dict", "frozenset", "list", "set", "tuple"})
_RECORDS = frozenset({"dataclass", "model", "typed-dict"})
_RUN_CODE = ("function-", "is-instance")
_SCALARS = frozenset({str, int, float, bool, type(None)})


class JsonType:
    """One type hint.

    Attributes:
        core: The rewritten core schema.
        may_vary: Whether one text may give different values, because a default or a validator runs code.
    """

    def __init__(self, hint: Any) -> None:
        """Raise whatever pydantic raises for a hint that it cannot read."""
        self._has_records = self.may_vary = False
        self._may_have_decimals = False
        adapter = _adapter(hint)
        adapter.rebuild()  # raises for an undefined name in a record, which pydantic has put off so far
        self.core: Any = _rewritten(adapter.core_schema, self._adapt)
        self.validator = _compiled(SchemaValidator, self.core)
        self._validators = {(False, False): self.validator}

    def schema(self, mode: Mode = "validation") -> Schema:
        """Return the JSON schema, or raise `TypeError` if the hint names a class that has no JSON form."""
        return SchemaWriter().generate(self.core, mode)

    def read(self, text: bytes) -> Any:
        """Return the validated value of JSON text, or raise pydantic's `ValidationError`."""
        validator = self._validator_for(is_large=len(text) > SMALL_BODY, has_booleans=_may_have_booleans(text))
        if not self._may_have_decimals:
            return validator.validate_json(text)
        with reading_numbers_of(text):
            return validator.validate_json(text)

    def write(self, value: Any) -> bytes:
        """Return a value as one line of JSON.

        If the hint has records and the value is something else, such as a dict, it is validated first. That leaves out
        the fields that the records lack. Any other value is written as it is, whatever its hint says.

        Raises:
            ValueError: If the value does not fit the records, or has no JSON form.
        """
        try:
            return self._serializer.to_json(value, by_alias=True, warnings="error")
        except PydanticSerializationError:
            if not self._has_records:
                return _any_type()._serializer.to_json(value, by_alias=True)
        fitted = self.validator.validate_python(value, from_attributes=True, by_name=True)
        return self._serializer.to_json(fitted, by_alias=True, warnings=False)

    @cached_property
    def _serializer(self) -> SchemaSerializer:
        return _compiled(SchemaSerializer, self.core)

    def _validator_for(self, *, is_large: bool, has_booleans: bool) -> SchemaValidator:
        """Return the validator for a kind of text. Refusing booleans costs a call for each number."""

        def change(schema: Schema, is_in_model: bool) -> Schema:
            if is_large and schema["type"] in _COLLECTIONS:
                return {**schema, "fail_fast": True}
            if has_booleans and schema["type"] in ("int", "float") and not schema.get("strict"):
                return _with_input_from(_refuse_boolean, schema)
            return schema

        kind = (is_large, has_booleans)
        if kind not in self._validators:
            self._validators[kind] = _compiled(SchemaValidator, _rewritten(self.core, change))
        return self._validators[kind]

    def _adapt(self, schema: Schema, is_in_model: bool) -> Schema:
        kind = schema["type"]
        is_generated = schema.get("default_factory", list) not in (list, dict) or schema.get("post_init")
        self.may_vary |= bool(is_generated or schema.get("custom_init") or kind.startswith(_RUN_CODE))
        if kind == "is-instance" and (foreign := foreign_type(schema["cls"])) is not None:
            self._has_records |= hasattr(schema["cls"], "__struct_fields__")
            self._may_have_decimals = True
            return {**schema, **_foreign_schema(schema["cls"], foreign)}
        if kind == "decimal":
            self._may_have_decimals = True
            # Even a strict schema takes text from JSON, but not from a function.
            return _with_input_from(as_written, {**schema, "strict": False})
        self._has_records |= kind in _RECORDS
        if _would_round(schema):
            return _with_input_from(with_long_numbers_as_text, schema)
        if is_in_model:
            return schema
        if "serialization" in schema:
            if schema.get("schema", {}).get("type") == "bytes":  # such as `Base64Bytes`, which decodes by itself
                text = core_schema.no_info_before_validator_function(_encoded, {"type": "bytes"})
                return {**schema, "schema": text}
        elif kind == "bytes":
            return {**schema, "serialization": _writing(partial(_dump, bytes, _base64)), "metadata": {_DESCRIBE: True}}
        elif kind == "any":
            return {**schema, "serialization": _writing(_writable)}
        return schema


class SchemaWriter(GenerateJsonSchema):
    """Writes the JSON schemas of rewritten core schemas."""

    def bytes_schema(self, schema: core_schema.BytesSchema) -> Schema:
        """Describe bytes as text. Client generators take pydantic's format ``binary`` for a file."""
        return {"type": "string", **({"contentEncoding": "base64"} if _DESCRIBE in schema.get("metadata", {}) else {})}

    def function_plain_schema(self, schema: core_schema.PlainValidatorFunctionSchema) -> Schema:
        """Describe a foreign type, or leave the schema to pydantic."""
        describe = schema.get("metadata", {}).get(_DESCRIBE)
        return super().function_plain_schema(schema) if describe is None else cast(Schema, describe())

    def is_instance_schema(self, schema: core_schema.IsInstanceSchema) -> Schema:
        """Raise `TypeError`: the class has no JSON form."""
        raise TypeError(f"{schema['cls']!r} has no JSON form, unless ringcast.register gives it one")


def _adapter(hint: Any) -> TypeAdapter[Any]:
    try:
        return TypeAdapter[Any](hint, config=CONFIG)
    except PydanticUserError:  # a class takes a configuration only from a type around it
        return TypeAdapter[Any](cast(Any, NewType)("Result", hint), config=CONFIG)


@cache
def _any_type() -> JsonType:
    return JsonType(Any)


def _rewritten(part: Any, change: Callable[[Schema, bool], Schema], is_in_model: bool = False) -> Any:
    """Return a copy of a core schema with ``change(schema, is_in_model)`` applied to each part, innermost first."""
    if type(part) in (list, tuple):
        return type(part)(_rewritten(one, change, is_in_model) for one in part)
    if type(part) is not dict:
        return part
    entries = cast(Schema, part)
    if not isinstance(entries.get("type"), str):  # fields by name, or choices by tag
        return {name: _rewritten(one, change, is_in_model) for name, one in entries.items()}
    is_in_model = is_in_model or hasattr(entries.get("cls"), "__pydantic_validator__")
    copied = {
        name: one if name in _NOT_SCHEMAS else _rewritten(one, change, is_in_model) for name, one in entries.items()
    }
    return change(copied, is_in_model)


def _compiled[T](cls: Callable[..., T], core: Any) -> T:
    try:
        return cls(core, _CORE_CONFIG, _use_prebuilt=False)  # or models would use the schemas that they were built with
    except TypeError:  # pydantic 2.12, which an application may have without the extra
        return cls(core, _CORE_CONFIG)


def _writing(function: Callable[[Any], Any]) -> core_schema.SerSchema:
    return core_schema.plain_serializer_function_ser_schema(function, when_used="json")


def _with_input_from(function: Callable[[Any], Any], schema: Schema) -> Schema:
    inner: Any = {name: part for name, part in schema.items() if name != "ref"}
    return dict(core_schema.no_info_before_validator_function(function, inner, ref=schema.get("ref")))


def _may_have_booleans(text: bytes) -> bool:
    return b"true" in text or b"false" in text


def _refuse_boolean(value: Any) -> Any:
    if isinstance(value, bool):
        raise PydanticCustomError("number_type", "Input should be a number, and not true or false")
    return value


def _would_round(schema: Schema) -> bool:
    """Return whether a schema could read a number for a `Decimal` before that one's rewritten schema sees it."""
    if schema.get("custom_init"):  # The model's `__init__` validates with the schema that its class was built with.
        return "decimal" in _kinds_in(schema["cls"].__pydantic_core_schema__)
    if schema["type"] == "union":  # An `int` takes each number that a float rounds to a whole one.
        return {"int", "decimal"} <= _kinds_in(schema) <= _SIMPLE_UNION
    return False


def _kinds_in(schema: Schema) -> set[str]:
    kinds: set[str] = set()

    def note(part: Schema, is_in_model: bool) -> Schema:
        kinds.add(part["type"])
        return part

    _rewritten(schema, note)
    return kinds


def _foreign_schema(cls: type, foreign: ForeignType) -> Schema:
    def load(value: Any) -> Any:
        try:
            return value if isinstance(value, cls) else foreign.load(with_written_numbers(to_json(value)))
        except Exception as error:  # pydantic reports only a `ValueError` as wrong input
            raise ValueError(f"not a valid {cls.__name__}: {error}") from error

    writing = _writing(partial(_dump, cls, foreign.dump))
    metadata = {_DESCRIBE: foreign.describe}
    return dict(core_schema.no_info_plain_validator_function(load, serialization=writing, metadata=metadata))


def _dump(cls: type, dump: Callable[[Any], Any], value: Any) -> Any:
    if not isinstance(value, cls):  # a union then tries its next member
        raise PydanticSerializationUnexpectedValue(f"expected {cls.__name__}")
    return dump(value)


def _encoded(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


def _base64(data: bytes | bytearray) -> str:
    return b64encode(data).decode()


def _writable(value: Any) -> Any:
    """Replace the bytes and the foreign types in a value that has no hint."""
    cls: Any = value.__class__
    if cls in _SCALARS or hasattr(cls, "__pydantic_serializer__"):
        return value
    if issubclass(cls, bytes | bytearray):
        return _base64(value)
    if issubclass(cls, dict):
        return {_base64(name) if type(name) is bytes else name: _writable(one) for name, one in value.items()}
    if issubclass(cls, list | tuple | set | frozenset):
        return [_writable(one) for one in value]
    if dataclasses.is_dataclass(cls):
        return {field.name: _writable(getattr(value, field.name)) for field in dataclasses.fields(cls)}
    return value if (foreign := foreign_type(cls)) is None else _writable(foreign.dump(value))


class ForeignType(NamedTuple):
    """How one class is read from JSON and written to it.

    Attributes:
        load: Makes an instance from JSON text.
        dump: Turns an instance into values that pydantic can write.
        describe: Returns the JSON schema.
    """

    load: Callable[[bytes], Any]
    dump: Callable[[Any], Any]
    describe: Callable[[], dict[str, Any]]


def foreign_type(cls: object) -> ForeignType | None:
    """Return the JSON form of a registered class or a msgspec struct, or None for any other class."""
    if not isinstance(cls, type):  # such as `typing.Sequence`
        return None
    if (registration := registered(cls)) is not None:
        return _of_registration(registration)
    msgspec: Any = sys.modules.get("msgspec")
    if msgspec is not None and issubclass(cls, msgspec.Struct):
        load = partial(msgspec.json.decode, type=cls)
        return ForeignType(load, msgspec.to_builtins, lambda: _self_contained(msgspec.json.schema(cls)))
    return None


@cache
def _of_registration(registration: Registration) -> ForeignType:
    """Read and write what `dump` returns. If its type is known, `load` gets that type, as it does from the codec."""
    dump = registration.dump
    dumped = TypeAdapter[Any](Any)
    with contextlib.suppress(TypeError, NameError, PydanticUserError):
        dumped = TypeAdapter[Any](dump if isinstance(dump, type) else get_type_hints(dump).get("return", Any))

    def load(text: bytes) -> Any:
        if dumped.core_schema["type"] == "decimal" and not text.startswith(b'"'):
            text = b'"%s"' % text  # Pydantic would read the number as a float.
        return registration.load(dumped.validate_json(text))

    return ForeignType(load, dump, lambda: _self_contained(dumped.json_schema()))


def _self_contained(schema: dict[str, Any]) -> dict[str, Any]:
    """Replace a schema's references by their definitions. A type that contains itself is left open there."""
    named = schema.pop("$defs", {})

    def inlined(part: Any, around: tuple[str, ...]) -> Any:
        if isinstance(part, list):
            return [inlined(one, around) for one in cast("Iterable[object]", part)]
        if not isinstance(part, dict):
            return part
        fields = cast("dict[str, Any]", part)
        if isinstance(reference := fields.get("$ref"), str):
            name = reference.rpartition("/")[2]
            return {"title": name} if name in around else inlined(named[name], (*around, name))
        is_union = "anyOf" in fields or "oneOf" in fields  # its `discriminator` holds references too
        return {name: inlined(one, around) for name, one in fields.items() if not is_union or name != "discriminator"}

    return cast("dict[str, Any]", inlined(schema, ()))

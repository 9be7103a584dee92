"""The JSON form of the types that the codec can send and pydantic does not know."""

import contextlib
import sys
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any, NamedTuple, cast, get_type_hints

from pydantic import PydanticUserError, TypeAdapter

from ...codec.registered import Registration, registered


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

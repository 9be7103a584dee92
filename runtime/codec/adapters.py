"""Values that the codec lacks, but that pydantic or msgspec can write and read back. They need no pickle.

* `Code.ADAPTED` is for a class that describes itself, wherever the value stands: any class with a pydantic schema, such
  as ``HttpUrl``. Its parts are the class's name and the value as plain data. A few classes that the libraries write
  with a loss (a secret, the flags of a pattern), or that are in use without them, have their functions here.
* `Code.FIELD` is for a field that only its declaration describes, as with ``PlainSerializer`` or ``ImportString``. Its
  parts are the record's class name, the field's name and the plain data. The class of a state is not stored, so its
  fields have no class name, and stay a `DumpedField` until `StateForm` loads them.

The sender reads the plain data back, and refuses a value that does not return equal. Where pickle is allowed, it comes
first, because it also keeps what the plain data leaves out.
"""

import copy
import functools
import ipaddress
import operator
import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, cast

from ringcast.errors import CodecError

from .pydantic_kind import field_schemas
from .record_kind import derives
from .records import kind_of

ADDRESSES = frozenset(
    getattr(ipaddress, f"IPv{version}{kind}") for version in "46" for kind in ("Address", "Network", "Interface")
)


@dataclass(frozen=True, slots=True)
class Adapter:
    """Converts the values of one class to plain data and back."""

    dump: Callable[[Any], object]
    load: Callable[[Any], object]


@functools.lru_cache(maxsize=1024)
def adapter_of(cls: type[Any]) -> Adapter | None:
    """Return the adapter of a class that is not a record, or None if it has none."""
    if cls in ADDRESSES:
        return Adapter(str, lambda text: cls(_text(text)))
    if cls is re.Pattern:
        return Adapter(lambda value: [value.pattern, value.flags], lambda it: re.compile(it[0], it[1] & ~re.DEBUG))
    if (cls.__module__, cls.__name__) == ("fractions", "Fraction"):
        return Adapter(lambda value: [value.numerator, value.denominator], lambda it: cls(it[0], operator.index(it[1])))
    if derives(cls, "msgspec", "Raw"):
        return Adapter(bytes, cls)
    if derives(cls, "msgspec", "UnsetType"):
        return Adapter(lambda _: None, lambda _: sys.modules["msgspec"].UNSET)
    if derives(cls, "msgspec.msgpack", "Ext"):
        return Adapter(lambda value: [value.code, bytes(value.data)], lambda parts: cls(*parts))
    if any(derives(cls, "pydantic.types", name) for name in ("Secret", "SecretStr", "SecretBytes")):
        return Adapter(cls.get_secret_value, cls)
    has_schema = hasattr(cls, "__get_pydantic_core_schema__") or cls.__module__.startswith("pydantic_core.")
    if not has_schema or "pydantic" not in sys.modules or kind_of(cls) is not None:
        return None
    try:
        library = cast("Any", sys.modules["pydantic"]).TypeAdapter(cls)
    except Exception:  # the class has a schema only together with type arguments or annotations
        return None
    dump = functools.partial(library.dump_python, mode="json", round_trip=True, warnings=False)
    load = functools.partial(library.validate_python, strict=False)
    return Adapter(lambda value: _dumped(value, dump, load), load)


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise TypeError("expected text")
    return value


def _dumped(value: object, dump: Callable[[Any], object], load: Callable[[Any], object]) -> object:
    """Return ``dump(value)``; raise `CodecError` unless `load` turns that into an equal value."""
    what = f"a {type(value).__module__}.{type(value).__qualname__} cannot travel without pickle"
    try:
        back = load(plain := dump(value))
        has_equality = cast("object", type(value).__eq__) is not object.__eq__
        is_same = bool(back == value) if has_equality else type(back) is type(value) and dump(back) == plain
    except Exception as error:
        raise CodecError(f"{what}, and its serializer fails: {error!r:.300}") from error
    if not is_same:
        raise CodecError(f"{what}, and its serializer changes it: see ringcast.register")
    return plain


def put_together_adapted(cls: type, plain: object) -> object:
    """Rebuild a value of `cls` from plain data."""
    adapter = adapter_of(cls)
    if adapter is None:
        raise CodecError(
            f"{cls!r} cannot be read from plain data here because this process has no serializer for it: "
            "use the same version of the class on both sides"
        )
    return adapter.load(plain)


# ---- declared fields -----------------------------------------------------------------------------


@dataclass(frozen=True)
class DumpedField:
    """The value of a record's field, as its library's serializer has written it."""

    owner: str | None
    name: str
    plain: object

    def parts(self) -> list[object]:
        """Return the parts of its extension."""
        return [self.owner, self.name, self.plain]


def declares_fields(cls: type) -> bool:
    """Return whether `cls` is a record class of pydantic or msgspec."""
    return hasattr(cls, "__pydantic_serializer__") or derives(cls, "msgspec", "Struct")


def with_dumped_fields(record: Any, content: Any, owner: str | None, is_refused: Callable[[object], object]) -> Any:
    """Return a record's content, with a `DumpedField` for each value that is refused and that its library can write."""
    is_model = derives(record.__class__, "pydantic", "BaseModel")
    fields = dict(content["__dict__"] if is_model else content)
    for name, value in fields.items():
        if is_refused(value) and not isinstance(value, Iterator):  # writing an iterator would use it up
            try:
                load = functools.partial(load_field, record.__class__, name)
                fields[name] = DumpedField(owner, name, _dumped(value, _field_dumper(record, name), load))
            except CodecError:
                continue  # packing the value gives the better reason
    return content | {"__dict__": fields} if is_model else fields


def _field_dumper(record: Any, name: str) -> Callable[[Any], object]:
    def dump(value: object) -> object:
        if derives(record.__class__, "msgspec", "Struct"):
            return sys.modules["msgspec"].to_builtins(value)
        options = {"mode": "json", "round_trip": True, "warnings": False}
        try:
            return _field_library(record.__class__, name, "SchemaSerializer").to_python(value, by_alias=True, **options)
        except Exception:  # a `field_serializer` is a method, and so needs the record
            holder = copy.copy(record)
            object.__setattr__(holder, name, value)
            [plain] = record.__pydantic_serializer__.to_python(holder, include={name}, **options).values()
            return plain

    return dump


def load_field(cls: Any, name: str, plain: object) -> object:
    """Rebuild the value of a declared field from what its library has written."""
    if derives(cls, "msgspec", "Struct"):
        msgspec = sys.modules["msgspec"]
        for field in msgspec.structs.fields(cls):
            if field.name == name:
                return msgspec.convert(plain, field.type)
        raise CodecError(
            f"{cls.__qualname__} has no field {name!r:.100} here: use the same version of the class on both sides"
        )
    return _field_library(cls, name, "SchemaValidator").validate_python(plain, strict=False)


@functools.lru_cache(maxsize=1024)
def _field_library(cls: type[Any], name: str, kind: str) -> Any:
    """Return pydantic's validator or serializer for one field, with the functions that the class declares for it."""
    fields, definitions, config = field_schemas(cls)
    if name not in fields:
        raise CodecError(
            f"{cls.__qualname__} has no field {name!r:.100} here: use the same version of the class on both sides"
        )
    whole = {"type": "definitions", "schema": fields[name], "definitions": definitions}
    return getattr(sys.modules["pydantic_core"], kind)(whole, config)

"""The stored form of the values of queues, dicts and kept topics: ``[schema, content, key]``, never a pickle.

A record of exactly the declared type is stored by its fields, so that its class may be renamed or moved. Any other is
stored with its wire name. The first kind still has its class's ``__name__`` beside it, for readers whose type has since
become a union or a base class:

* An item of a list, queue or topic has no key, and has the name in that place.
* A dict's value has its first field twice, at first with the name as its value. Every release reads a msgpack map into
  a dict, in which the second entry replaces the first. Earlier releases would refuse a fourth part, and would hand a
  further field to `migrate`.

Values of earlier releases may lack the name, and so does a dict's value without any field; see `StateForm`.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, cast

import msgpack

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ....actors.topics import classes_of
from ...codec.outdated import outdated
from ...codec.records import kind_of
from ...codec.state_format import ATTRIBUTES, StateForm
from ...codec.unknown_fields import Carried, Fields, carrying

if TYPE_CHECKING:
    from ...codec.codec import Codec

T = TypeVar("T")

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations
_SMALL_MAP = 0x80
_MAP_16 = 0xDE
_SMALL_TEXT = 0xA0
_TEXT_8 = 0xD9


def checked_count(option: str, value: int, most: int = 1 << 63) -> int:
    """Return `value`, or raise `ValueError` unless it is a whole number from 1 to `most`."""
    if type(value) is not int or not 0 < value < 1 << 63:
        raise ValueError(f"{option}={value!r:.100}: it takes a whole number, at least 1")
    if value > most:
        raise ValueError(f"{option}={value}: it takes at most {most:,}")
    return value


def _schema_of(packed: bytes) -> tuple[int, int]:
    """Return the schema of a value, and the position of its content."""
    if packed[1] < 0x80:  # msgpack's form of a small number, after the header of the array
        return packed[1], 2
    unpacker = _msgpack.Unpacker()
    unpacker.feed(packed[1:10])
    return int(unpacker.unpack()), 1 + unpacker.tell()


def _map_at(packed: bytes, at: int) -> tuple[int, int]:
    """Return the number of entries of a msgpack map, and the position of the first; no entries for anything else."""
    if packed[at] == _MAP_16:
        return int.from_bytes(packed[at + 1 : at + 3]), at + 3
    return packed[at] - _SMALL_MAP if _SMALL_MAP <= packed[at] < _SMALL_MAP + 16 else 0, at + 1


def _text_end(packed: bytes, at: int) -> int:
    """Return where a msgpack string of up to 255 bytes ends; `at` for anything else."""
    if packed[at] == _TEXT_8:
        return at + 2 + packed[at + 1]
    return at + 1 + packed[at] - _SMALL_TEXT if _SMALL_TEXT <= packed[at] < _SMALL_TEXT + 32 else at


def _with_class_name(packed: bytes, name: str) -> bytes:
    """Put a class's name into a value that is stored by its fields."""
    at = _schema_of(packed)[1]
    count, first = _map_at(packed, at)
    if not count or (end := _text_end(packed, first)) == first:
        return packed
    header = bytes([_SMALL_MAP + count + 1]) if count < 15 else bytes([_MAP_16]) + (count + 1).to_bytes(2)
    return b"".join((packed[:at], header, packed[first:end], _packed_name(name), packed[first:]))


@functools.lru_cache(maxsize=1024)
def _packed_name(name: str) -> bytes:
    return cast("bytes", _msgpack.packb(name))


def _class_name_in(packed: bytes) -> str | None:
    """Return the name that `_with_class_name` has put into a value, if any."""
    count, first = _map_at(packed, _schema_of(packed)[1])
    if count < 2 or (start := _text_end(packed, first)) == first or (end := _text_end(packed, start)) == start:
        return None
    return cast("str", _msgpack.unpackb(packed[start:end])) if packed.startswith(packed[first:start], end) else None


class _Limits(Protocol):
    codec: Codec
    max_state_bytes: int


class HasStore(Protocol):
    """Gives the node's present store, which changes if the node is started again."""

    @property
    def store(self) -> _Limits:
        """The store's codec and limit."""
        ...


class ValueFormat:
    """Checks, encodes and decodes the values of one shared object or stored collection."""

    def __init__(
        self, holder: HasStore, what: str, of: Any, schema: int = 1, migrate: Callable[[Any, int], Any] | None = None
    ) -> None:
        """Describe values of the type `of`. `what` names the object in errors."""
        if migrate is not None and not callable(migrate):
            raise TypeError(f"migrate={migrate!r:.100}: it takes a function of the old value and its schema")
        self.what = what
        self.of = of
        self.schema = checked_count("schema", schema)
        self.migration = migrate
        self.classes = classes_of(of)
        self._holder = holder
        self._form = StateForm(of, schema)
        self._has_records = any(cls is object or kind_of(cls) is not None for cls in self.classes)

    def pack(self, value: object, key: object = None) -> bytes:
        """Encode a dict's value with its key, or an item, which has none.

        Raises:
            TypeError: If it has the wrong type.
            CodecError: If it cannot be encoded without pickle.
            StoreError: If it is too large.
        """
        store = self._holder.store
        if not isinstance(value, self.classes):
            wanted = getattr(self.of, "__qualname__", self.of)
            raise TypeError(f"{self.what} holds {wanted}, not {type(value).__qualname__}: {value!r:.100}")
        try:
            if type(value) is not self.of or not self._form.is_by_fields:
                packed = store.codec.pack([self.schema, value, key])
            elif key is None:
                packed = self._form.pack(store.codec, self.schema, value, self.of.__name__)
            else:
                packed = _with_class_name(self._form.pack(store.codec, self.schema, value, key), self.of.__name__)
        except CodecError:
            raise CodecError(f"{self.what} cannot store this: {store.codec.explain(value, 'value')}") from None
        if len(packed) > store.max_state_bytes:
            raise StoreError(
                f"{self.what}: a value of {len(packed)} bytes is not stored; send its location instead, or raise "
                f"NodeConfig(max_state_bytes={store.max_state_bytes})",
                certainty=NOT_SENT,
            )
        return packed

    def unpack(self, packed: bytes) -> tuple[Any, Any]:
        """Return a dict's key and value. Raise `StoreError` if the value does not load as this type and schema."""
        return self._unpack(packed, has_key=True)

    def unpack_item(self, packed: bytes) -> Any:
        """Return an item of a list, queue or topic. Raise as `unpack` does."""
        return self._unpack(packed, has_key=False)[1]

    def _unpack(self, packed: bytes, *, has_key: bool) -> tuple[Any, Any]:
        try:
            codec = self._holder.store.codec
            form = self._form
            form.check_not_newer(schema := _schema_of(packed)[0])
            migrates = self.migration is not None and schema < self.schema
            _, content, key = form.unpack(codec, packed, for_migration=migrates)
            name = None
            if content.__class__ is dict:
                if not form.is_by_fields or self.of.__subclasses__():  # or else only one class is possible
                    name = _class_name_in(packed) if has_key else key
            elif isinstance(content, self.classes):
                if not migrates:
                    return key, content
                if form.is_by_fields and type(content) is not self.of:
                    content = self._stored_fields(packed)
            if not migrates and not form.is_by_fields:
                schema = self.schema  # a class was added to the union, and the schema only keeps older code away
            value = form.state(content, schema, self, name)
            if not isinstance(value, self.classes):
                raise CodecError(f"a stored value is {value!r:.100}, not of {self.of}; raise schema= and give migrate=")
            if migrates:  # refuse a record that `migrate` has left as plain data
                form.pack(codec, schema, value, None) if type(value) is self.of else codec.pack(value)
            return key, value
        except (StoreError, CodecError, TypeError) as error:
            raise StoreError(f"{self.what}: {error.args[0]}", certainty=NOT_SENT) from error

    def _stored_fields(self, packed: bytes) -> object:
        """Return an instance of a subclass as the fields that were stored, as `migrate` gets one of the class."""
        code, payload = _msgpack.unpackb(packed, strict_map_key=False)[1]
        parts = self._holder.store.codec.unpack_stored(payload, for_migration=True)
        fields: Any = outdated(code, parts, CodecError("it is the fields of a record"))
        if len(parts) > 2 and parts[2].__class__ is dict and "attributes" in parts[2]:
            fields[ATTRIBUTES] = parts[2]["attributes"]
        return fields

    def is_newer(self, packed: bytes) -> bool:
        """Return whether a value was written under a higher schema. Its content need not load."""
        return _schema_of(packed)[0] > self.schema

    def successor(self, old: object, new: T) -> T:
        """Return a value that replaces another, with the fields that the other carried for newer code."""
        return carrying(new, Carried(old))

    def carried_by(self, packed: bytes) -> Fields:
        """Return the fields that a dict's value carries for newer code; none if it has another schema, or is unfit."""
        if self._has_records and _schema_of(packed)[0] == self.schema:
            with contextlib.suppress(StoreError):
                return Carried(self.unpack(packed)[1])
        return {}

    def salvage(self, packed: bytes) -> Any:
        """Return an item, or its stored fields if it does not load, or else its bytes."""
        try:
            return self.unpack_item(packed)
        except StoreError:
            with contextlib.suppress(CodecError):
                return self._holder.store.codec.unpack_stored(packed, for_migration=True)[1]
        return packed

    def migrate(self, old: Any, schema: int) -> Any:
        """See `Migrates`."""
        return old if self.migration is None else self.migration(old, schema)

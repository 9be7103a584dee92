"""The stored form of the values of queues, dicts and kept topics: ``[schema, content, key]``, never a pickle.

A record of exactly the declared type is stored by its fields, so that its class may be renamed or moved. Any other is
stored with its wire name. The first kind still has its class's ``__name__`` beside it, for readers whose type has since
become a union or a base class:

* An item of a list, queue or topic has no key, and has the name in that place.
* A dict's value has the name among its fields; see `value_bytes`.

The name is optional, and a dict's value without any field never has it; see `StateForm`.

Any value but a scalar also has the `TypeStamp` under which it was written, or its digest.
"""

import contextlib
import functools
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol, cast

import msgpack

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ....actors.topics import classes_of
from ...codec.outdated import outdated
from ...codec.records import kind_of
from ...codec.state_format import ATTRIBUTES, StateForm
from ...codec.successors import Carried
from ...codec.type_stamp import SINCE_HISTORY, UNKNOWN_STAMP, TypeStamp
from ...codec.unknown_fields import Doubt
from ...codec.value_bytes import (
    FLOAT_64,
    class_name_in,
    digest_in,
    read_schema,
    stamp_in,
    start_with_digest,
    with_class_name,
    with_stamp,
)

if TYPE_CHECKING:
    from ....actors.stored import Stored
    from ...codec.codec import Codec


_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

_WITHOUT_RECORDS = frozenset({str, int, float, bool, bytes, type(None)})

_packed_stamps: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()
"""By declared class. The owner of a shared dict makes a `ValueFormat` for each function that it runs."""


def checked_count(option: str, value: int, most: int = 1 << 63) -> int:
    """Return `value`, or raise `ValueError` unless it is a whole number from 1 to `most`."""
    if type(value) is not int or not 0 < value < 1 << 63:
        raise ValueError(f"{option}={value!r:.100}: it must be a whole number, at least 1")
    if value > most:
        raise ValueError(f"{option}={value}: it takes at most {most:,}")
    return value


class _StoreSettings(Protocol):
    codec: Codec
    max_state_bytes: int


class HasStore(Protocol):
    """Gives the node's present store, which changes if the node is started again."""

    @property
    def store(self) -> _StoreSettings:
        """The store's codec and limit."""
        ...


class ValueFormat:
    """Checks, encodes and decodes the values of one shared object or stored collection."""

    def __init__(
        self,
        holder: HasStore,
        what: str,
        of: Any,
        schema: int = 1,
        migrate: Callable[[Any, int], Any] | None = None,
        *,
        place: str = "",
    ) -> None:
        """Check the options with which the application has declared the object.

        Args:
            holder: Provides the codec and the size limit.
            what: The name of the object in error messages.
            of: The declared type of the values, which may be a union.
            schema: The version under which values are written.
            migrate: Converts a value of an older schema.
            place: The name under which the store's history keeps the type, for values that have no stamp of it.
        """
        if migrate is not None and not callable(migrate):
            raise TypeError(f"migrate={migrate!r:.100}: it must be a function of the old value and its schema")
        self.what = what
        self.of = of
        self.schema = checked_count("schema", schema)
        self.migration = migrate
        self.classes = classes_of(of)
        self._holder = holder
        self._form = StateForm(of, schema)
        self._has_records = any(cls is object or kind_of(cls) is not None for cls in self.classes)
        covers_whole = self._covers_whole()
        self._stamp = TypeStamp(of, covers_whole=covers_whole, place=place if covers_whole else "")

    @classmethod
    def of_collection(cls, holder: HasStore, declared: Stored[Any]) -> ValueFormat:
        """Return the format of a stored list or dict."""
        place = f"collection {declared.name} of {declared._owner_name}"
        return cls(holder, f"the stored {declared.name!r}", declared.of, declared.schema, declared.migrate, place=place)

    def _covers_whole(self) -> bool:
        """Return whether the stamp has the annotation itself. A record or a scalar is checked by its class."""
        return kind_of(self.of) is None and not _WITHOUT_RECORDS.issuperset(self.classes)

    def _refusal(self, why: str) -> StoreError:
        """Return the error for a stored value that does not load."""
        return StoreError(f"{self.what}: {why}", certainty=NOT_SENT)

    @functools.cached_property
    def _packed_stamp(self) -> bytes:
        packed: bytes | None
        if kind_of(self.of) is None:
            packed = self._stamp.packed
        elif (packed := _packed_stamps.get(self.of)) is None:
            packed = _packed_stamps[self.of] = self._stamp.packed
        if self._stamp.place:
            self._holder.store.codec.field_history.note_stamp(self._stamp)
        elif packed:  # The type of a shared object is not known before its first use.
            self._holder.store.codec.field_history.note((str(self.of), packed), self.of)
        return packed

    @functools.cached_property
    def _stored_stamp(self) -> bytes:
        return self._packed_stamp and self._packed_stamp + SINCE_HISTORY

    @functools.cached_property
    def _start_with_digest(self) -> bytes:
        if self._packed_stamp:
            self._holder.store.codec.field_history.note_stamp(self._stamp)
        return start_with_digest(self.schema, self._stamp.digest)

    def pack(self, value: object, key: object = None) -> bytes:
        """Encode a dict's value with its key, or an item, which has none.

        Raises:
            TypeError: If it has the wrong type.
            CodecError: If it cannot be encoded without pickle.
            StoreError: If it is too large.
        """
        store = self._holder.store
        if not isinstance(value, self.classes):
            expected = getattr(self.of, "__qualname__", self.of)
            raise TypeError(f"{self.what} holds {expected}, not {type(value).__qualname__}")
        try:
            if type(value) is not self.of or not self._form.is_by_fields:
                packed = store.codec.pack([self.schema, value, key])
                if type(value) not in _WITHOUT_RECORDS:
                    packed = self._stamped(packed)
            elif key is None:
                packed = self._stamped(self._form.pack(store.codec, self.schema, value, self.of.__name__))
            else:
                packed = self._stamped(self._form.pack(store.codec, self.schema, value, key))
                packed = with_class_name(packed, self.of.__name__)
        except CodecError:
            raise CodecError(f"{self.what} cannot store this: {store.codec.explain(value, 'value')}") from None
        if len(packed) > store.max_state_bytes:
            raise StoreError(
                f"{self.what}: a value of {len(packed)} bytes is too large to store; keep it elsewhere and store its "
                f"location, or raise NodeConfig(max_state_bytes={store.max_state_bytes})",
                certainty=NOT_SENT,
            )
        return packed

    def _stamped(self, packed: bytes) -> bytes:
        stamp = self._stored_stamp
        if stamp and (stamped := with_stamp(packed, stamp)):
            return stamped
        _, content_start = read_schema(packed)
        return self._start_with_digest + packed[content_start:]

    def _stamp_in(self, packed: bytes) -> bytes | None:
        digest = digest_in(packed)
        return self._stamp.of_digest(digest, self._holder.store.codec.field_history) if digest else stamp_in(packed)

    def unpack(self, packed: bytes) -> tuple[Any, Any]:
        """Return a dict's key and value. Raise `StoreError` if the value does not load as this type and schema."""
        return self.load(packed, [], has_key=True)

    def unpack_item(self, packed: bytes) -> Any:
        """Return an item of a list, queue or topic. Raise as `unpack` does."""
        _, item = self.load(packed, [], has_key=False)
        return item

    def load(self, packed: bytes, doubts: list[Doubt], *, has_key: bool) -> tuple[Any, Any]:
        """Return a key and a value like `unpack`. If it has no stamp, `doubts` gets the records that look renamed."""
        key, value = self._decoded(packed, doubts, has_key=has_key)
        # Most values have this code's types, which shows without parsing their bytes.
        if not doubts and (self._packed_stamp in packed or type(value) in _WITHOUT_RECORDS):
            return key, value
        if not doubts and packed[1] == FLOAT_64 and packed.startswith(self._start_with_digest):
            return key, value
        stamp = self._stamp_in(packed)
        history = self._holder.store.codec.field_history
        try:
            if doubts:
                self._stamp.require_no_renaming(doubts, stamp, history)
            if not self._needs_migration(packed):
                value = self._stamp.fitted(value, stamp, "value", packed=packed, history=history)
        except CodecError as error:
            raise self._refusal(str(error)) from error
        return key, value

    def _needs_migration(self, packed: bytes) -> bool:
        schema, _ = read_schema(packed)
        return self.migration is not None and schema < self.schema

    def _decoded(self, packed: bytes, doubts: list[Doubt], *, has_key: bool) -> tuple[Any, Any]:
        try:
            codec = self._holder.store.codec
            form = self._form
            schema, _ = read_schema(packed)
            form.check_not_newer(schema)
            needs_migration = self.migration is not None and schema < self.schema
            _, content, key = form.unpack(
                codec, packed, for_migration=needs_migration, doubts=doubts, stamp_of=self._stamp_in
            )

            # The content is either the fields of a record, or a finished value.
            class_name = None
            if content.__class__ is dict:
                if not form.is_by_fields or self.of.__subclasses__():  # Otherwise only one class is possible.
                    class_name = class_name_in(packed) if has_key else key
            elif isinstance(content, self.classes):
                if not needs_migration:
                    return key, content
                if form.is_by_fields and type(content) is not self.of:
                    content = self._stored_fields(packed)

            if not needs_migration and not form.is_by_fields:
                schema = self.schema  # A class was added to the union, and the schema only keeps older code away.
            value = form.state(content, schema, self, class_name, doubts)
            if not isinstance(value, self.classes) and not needs_migration:
                value = self._converted(value)
            if not isinstance(value, self.classes):
                raise CodecError(
                    f"a stored value is of the type {type(value).__name__}, not of {self.of}; "
                    "raise schema= and give migrate= to convert it"
                )
            if needs_migration:
                self._check_migrated(value, schema)
            return key, value
        except (StoreError, CodecError, TypeError) as error:
            raise self._refusal(error.args[0]) from error

    def _converted(self, value: object) -> object:
        """Convert a value of another class if that loses nothing. `pack` takes none, so the type must have changed."""
        with contextlib.suppress(CodecError):
            return TypeStamp(self.of).fitted(value, UNKNOWN_STAMP, "value")
        return value

    def _check_migrated(self, value: object, schema: int) -> None:
        """Raise `CodecError` if `migrate` has left an outdated record in a value. Encoding the value finds those."""
        codec = self._holder.store.codec
        if type(value) is self.of:
            self._form.pack(codec, schema, value, None)
        else:
            codec.pack(value)

    def _stored_fields(self, packed: bytes) -> object:
        """Return the stored fields of a subclass's instance, so that `migrate` gets them as for the declared class."""
        _, extension, _ = _msgpack.unpackb(packed, strict_map_key=False)
        code, payload = extension
        parts = self._holder.store.codec.unpack_stored(payload, for_migration=True)
        fields: Any = outdated(
            code,
            parts,
            CodecError("it is the fields of a stored record, from which `migrate` must build the new value"),
        )
        extras: Any = parts[2] if len(parts) > 2 else None  # See `codec.records`.
        if extras.__class__ is dict and "attributes" in extras:
            fields[ATTRIBUTES] = extras["attributes"]
        return fields

    def is_newer(self, packed: bytes) -> bool:
        """Return whether a value was written under a higher schema. Its content need not load."""
        schema, _ = read_schema(packed)
        return schema > self.schema

    def successor[T](self, old: object, new: T) -> T:
        """Return `new` with those fields of `old` that only newer code knows; see `codec.successors`."""
        return Carried(old).onto(new)

    def carried_by(self, packed: bytes) -> Carried | None:
        """Return the fields of a dict's value that only newer code knows, if it has this schema and loads."""
        if not self._has_records:
            return None
        schema, _ = read_schema(packed)
        if schema == self.schema:
            with contextlib.suppress(StoreError):
                _, value = self.unpack(packed)
                return Carried(value)
        return None

    def salvage(self, packed: bytes) -> Any:
        """Return an item, or its stored fields if it does not load, or else its bytes."""
        try:
            return self.unpack_item(packed)
        except StoreError:
            with contextlib.suppress(CodecError):
                return self._holder.store.codec.unpack_stored(packed, for_migration=True)[1]
        return packed

    def migrate(self, old: Any, schema: int) -> Any:
        return old if self.migration is None else self.migration(old, schema)

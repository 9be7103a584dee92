"""The stored form of the values of queues, dicts and kept topics: ``[schema, content, key]``, never a pickle.

A record of exactly the declared type is stored by its fields, without its class. Queues and topics have no key, and
store that class's name in its place, as a hint for readers whose type has since become a union.
"""

from __future__ import annotations

import contextlib
import copy
import hashlib
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, cast

import msgpack

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ...actors.keys import plain_key
from ...actors.topics import classes_of
from ...discovery.partitions.ring import check_key
from ..codec.extensions import Code
from ..codec.records import content_of
from ..codec.unknown_fields import carrying, unknown_fields
from ..durable.state_format import StateForm

if TYPE_CHECKING:
    from .shared import Shared

T = TypeVar("T")

KEY_MAX = 400
"""Characters above which a key is stored as a digest."""


def key_text(key: object) -> str:
    """Return the unambiguous ASCII text of a key. Stored data depends on it. Raise `TypeError` for an invalid key."""
    if type(key) is not str and type(key) is not int:
        key = plain_key(key)
    check_key(key)
    text = ascii(key)
    return text if len(text) <= KEY_MAX else f"#{hashlib.blake2b(text.encode(), digest_size=32).hexdigest()}"


def checked_count(option: str, value: int) -> int:
    """Return `value`, or raise `ValueError` unless it is a positive whole number."""
    if type(value) is not int or not 0 < value < 1 << 63:
        raise ValueError(f"{option}={value!r:.100}: it takes a whole number, at least 1")
    return value


def checked_seconds(option: str, value: float) -> float:
    """Return `value`, or raise `ValueError` unless it is a finite duration."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < math.inf:
        raise ValueError(f"{option}={value!r:.100}: it takes a finite number of seconds, at least 0")
    return float(value)


def _schema_of(packed: bytes) -> int:
    if packed[1] < 0x80:  # msgpack's form of a small number, after the header of the array
        return packed[1]
    unpacker: Any = cast("Any", msgpack).Unpacker()
    unpacker.feed(packed[1:10])
    return int(unpacker.unpack())


def _is_record(cls: object) -> bool:
    parts = content_of(cls) if isinstance(cls, type) else None
    return parts is not None and parts[0] in (Code.DATACLASS, Code.MODEL, Code.STRUCT)


def _field_names(record: Any) -> set[str]:
    """Return the names of the fields of a record, or of its stored form."""
    parts = content_of(record.__class__) if _is_record(record.__class__) else None
    content: Any = record if parts is None else parts[1](record)
    return set(content.get("__dict__", content))


class ValueFormat:
    """Checks, encodes and decodes the values of one shared object."""

    def __init__(
        self, shared: Shared, what: str, of: Any, schema: int = 1, migrate: Callable[[Any, int], Any] | None = None
    ) -> None:
        """Describe values of the type `of`. `what` names the object in errors."""
        if migrate is not None and not callable(migrate):
            raise TypeError(f"migrate={migrate!r:.100}: it takes a function of the old value and its schema")
        self.what, self.of, self.schema, self.migration = what, of, checked_count("schema", schema), migrate
        self.classes = classes_of(of)
        self._shared = shared
        self._form = StateForm(of, schema)
        records = [cls for cls in self.classes if cls is not of and _is_record(cls)]
        self._alternatives = {cls: StateForm(cls, schema) for cls in records}
        """The forms of the records of a union, each of which may once have been the declared type."""

    def hint(self, value: object) -> str | None:
        """Return what a queue or topic stores in place of a key."""
        return type(value).__name__ if type(value) is self.of and _is_record(self.of) else None

    def pack(self, value: object, key: object = None) -> bytes:
        """Encode a value.

        Raises:
            TypeError: If it has the wrong type.
            CodecError: If it cannot be encoded without pickle.
            StoreError: If it is too large.
        """
        store = self._shared.store
        if not isinstance(value, self.classes):
            wanted = getattr(self.of, "__qualname__", self.of)
            raise TypeError(f"{self.what} holds {wanted}, not {type(value).__qualname__}: {value!r:.100}")
        try:
            if type(value) is self.of:
                packed = self._form.pack(store.codec, self.schema, value, key)
            else:  # an instance of a subclass, or of a union's class, is stored with the name of its class
                packed = store.codec.pack([self.schema, value, key])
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
        """Return the key and the value. Raise `StoreError` if the value does not load as this type and schema."""
        try:
            codec, is_older = self._shared.store.codec, self.migration is not None and _schema_of(packed) < self.schema
            schema, content, key = self._form.unpack(codec, packed, for_migration=is_older)
            if isinstance(content, self.classes) and (schema == self.schema or self._is_subrecord(content)):
                return key, content
            value = self._form.state(content, schema, self)
            if not isinstance(value, self.classes) and self._alternatives:
                value = self._as_alternative(value, key)
            if not isinstance(value, self.classes):
                raise CodecError(f"a stored value is {value!r:.100}, not of {self.of}; raise schema= and give migrate=")
            if is_older:
                self._form.pack(codec, schema, value, None)  # refuses a record that `migrate` has left as plain data
            return key, value
        except (StoreError, CodecError, TypeError) as error:
            raise StoreError(f"{self.what}: {error.args[0]}", certainty=NOT_SENT) from error

    def _as_alternative(self, content: Any, hint: object) -> Any:
        """Load fields as the record of a union that they fit best. Return them unchanged if they fit none."""
        fitting: list[Any] = []
        for cls, form in self._alternatives.items():
            with contextlib.suppress(StoreError):
                value = form.state(copy.deepcopy(content), self.schema, self)
                if cls.__name__ == hint:
                    return value
                fitting.append(value)
        if len(fitting) > 1:
            fitting = [one for one in fitting if not unknown_fields(one)] or fitting
            fitting = [one for one in fitting if _field_names(one) == _field_names(content)] or fitting
        if len(fitting) > 1:
            names = " and ".join(type(one).__name__ for one in fitting)
            raise CodecError(f"the stored fields fit {names}; raise schema= and give a migrate= that returns the value")
        return fitting[0] if fitting else content

    def is_newer(self, packed: bytes) -> bool:
        """Return whether a value was written under a higher schema. Its content need not load."""
        return _schema_of(packed) > self.schema

    def successor(self, old: object, new: T) -> T:
        """Return a value that replaces another, with the fields that the other carried for newer code."""
        return carrying(new, unknown_fields(old)) if type(new) is type(old) and _is_record(type(old)) else new

    def _is_subrecord(self, content: object) -> bool:
        return type(content) is not self.of and isinstance(self.of, type) and content_of(self.of) is not None

    def salvage(self, packed: bytes) -> Any:
        """Return the value, or its stored fields if it does not load, or else its bytes."""
        try:
            return self.unpack(packed)[1]
        except StoreError:
            with contextlib.suppress(CodecError):
                return self._shared.store.codec.unpack_stored(packed, for_migration=True)[1]
        return packed

    def migrate(self, old: Any, schema: int) -> Any:
        """See `Migrates`."""
        return old if self.migration is None else self.migration(old, schema)


class Handle:
    """The base of the objects through which an application uses a queue or a dict."""

    def __init__(self, shared: Shared, kind: str, name: str, of: Any, **schema: Any) -> None:
        """Describe the object; this sends nothing."""
        if unknown := schema.keys() - {"schema", "migrate"}:
            raise TypeError(f"a {kind} has no option {min(unknown)!r}")
        self.name = name
        self._shared = shared
        self._what = f"{kind} {name!r}"
        self._format = ValueFormat(shared, self._what, of, **schema)

    def __reduce__(self) -> NoReturn:
        """Raise `TypeError`: a handle is bound to its node."""
        raise TypeError(f"{self._what} cannot be sent; send its name, and open it there")

    def __repr__(self) -> str:
        """Show the kind and the name."""
        return f"<{self._what}>"

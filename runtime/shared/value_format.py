"""The stored form of the values of queues, dicts and kept topics: ``[schema, content, key]``, never a pickle."""

from __future__ import annotations

import contextlib
import hashlib
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ...actors.keys import plain_key
from ...actors.topics import classes_of
from ...discovery.partitions.ring import check_key
from ..codec.records import content_of
from ..durable.state_format import StateForm

if TYPE_CHECKING:
    from .shared import Shared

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
        # An instance of a subclass is stored with the name of its class.
        content = self._form.content(value) if type(value) is self.of else value
        try:
            packed = store.codec.pack([self.schema, content, key])
        except CodecError:
            raise CodecError(f"{self.what} cannot store this: {store.codec.explain(content, 'value')}") from None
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
            schema, content, key = self._shared.store.codec.unpack(packed)
            if isinstance(content, self.classes) and (schema == self.schema or self._is_subrecord(content)):
                return key, content
            value = self._form.state(content, schema, self)
            if not isinstance(value, self.classes):
                raise CodecError(f"a stored value is {value!r:.100}, not of {self.of}; raise schema= and give migrate=")
            return key, value
        except (StoreError, CodecError) as error:
            raise StoreError(f"{self.what}: {error.args[0]}", certainty=NOT_SENT) from error

    def _is_subrecord(self, content: object) -> bool:
        return type(content) is not self.of and isinstance(self.of, type) and content_of(self.of) is not None

    def salvage(self, packed: bytes) -> Any:
        """Return the value, or its stored fields if it does not load, or else its bytes."""
        try:
            return self.unpack(packed)[1]
        except StoreError:
            with contextlib.suppress(CodecError):
                return self._shared.store.codec.unpack(packed)[1]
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

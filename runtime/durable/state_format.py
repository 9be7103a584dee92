"""The stored form of an actor's state, and migration from older schemas.

A record (dataclass, pydantic model, msgspec Struct) is stored as its fields by name. The actor declares the class, so
its name is not stored and it may be renamed or moved. Any other state is stored as a value.

On loading, missing fields get their defaults, and unknown fields are carried along; see `unknown_fields`. Both at once
are an error, because a field may have been renamed: the actor must handle that with `schema` and `migrate`.
"""

from __future__ import annotations

from dataclasses import MISSING
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol, cast

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ..codec.adapters import DumpedField, load_field
from ..codec.extensions import Code
from ..codec.records import (
    content_of,
    declared_names,
    extras_of,
    fields_in,
    keeps_all_in_dict,
    missing_in,
    put_together_record,
    restore_attributes,
    unset_fields,
)
from ..codec.unknown_fields import carry, check_not_renamed, unknown_fields

if TYPE_CHECKING:
    from ..codec.codec import Codec

_RECORDS = frozenset({Code.DATACLASS, Code.MODEL, Code.STRUCT})
_ATTRIBUTES = "__attributes__"
"""The key for what a record holds outside its fields and its ``__dict__``, such as the slots of a base class."""


class Migrates(Protocol):
    """An actor that can convert a state of an older schema."""

    def migrate(self, old: Any, schema: int) -> Any:
        """See `DurableActor.migrate`."""
        ...


class _MigrateRaised(Exception):
    """The actor's own `migrate` has failed."""


class StateForm:
    """Converts the states of one actor class to and from their stored form."""

    def __init__(self, kind: Any, schema: int) -> None:
        """Inspect the state type `kind`, as in ``DurableActor[kind]``, whose current version is `schema`."""
        self.schema = schema
        parts = content_of(kind) if isinstance(kind, type) else None
        self._code = parts[0] if parts is not None and parts[0] in _RECORDS else None
        self._take_apart = parts[1] if parts is not None else None
        self._kind = kind
        self._name = getattr(kind, "__qualname__", str(kind))
        self._fields = self._known_fields()
        self._extras = None if self._code is None else extras_of(self._code, kind)
        unset = unset_fields(kind) if self._code is Code.DATACLASS else {}
        self._defaults = {name: default for name, default in unset.items() if default is not MISSING}
        """Fields that an instance has only from its class. They are stored too, so that their renaming is noticed."""
        is_plain = self._code is Code.DATACLASS and self._extras is None and not self._defaults
        self._is_dict = is_plain and keeps_all_in_dict(kind)

    def _known_fields(self) -> frozenset[str] | None:
        """Return the names that a stored record may have; None for any."""
        kind = cast("Any", self._kind)
        match self._code:
            case Code.DATACLASS:
                return frozenset(kind.__dataclass_fields__)
            case Code.STRUCT:
                return frozenset(kind.__struct_fields__)
            case Code.MODEL if kind.model_config.get("extra") != "allow":
                return frozenset(kind.model_fields)
            case _:
                return None

    def content(self, state: Any) -> Any:
        """Return the stored form of a state.

        Raises:
            TypeError: If the state has the wrong type or an undeclared field.
        """
        if self._code is None:
            return state
        if type(state) is not self._kind:
            raise TypeError(f"its state is a {self._name}, and self.state was set to {state!r:.100}")
        if self._is_dict and self._fields is not None and self._fields.issuperset(found := state.__dict__):
            return found  # not copied: it is encoded immediately, and a copy would double the cost
        assert self._take_apart is not None
        content: dict[str, Any] = cast("Any", self._take_apart)(state)
        if self._defaults:
            content = self._defaults | content
        others = None if self._fields is None else self._by_name(content).keys() - self._fields
        if others and (others := others - unknown_fields(state).keys()):
            raise TypeError(f"{self._name} has no field {min(others)!r}, and only fields are stored: declare it")
        if self._extras is not None and (attributes := self._attributes(self._extras(state))):
            return content | {_ATTRIBUTES: attributes}
        return content

    def _attributes(self, extras: dict[str, Any]) -> dict[str, Any]:
        found: dict[str, Any] = extras.get("attributes", {})
        return {name: it for name, it in found.items() if not self._is_cached(name)}

    def unknown_fields(self, state: object) -> dict[str, Any]:
        """Return the fields that a loaded state carries for newer code. One that replaces it is to carry them too."""
        return {} if self._code is None else unknown_fields(state)

    def pack(self, codec: Codec, first: object, state: Any, last: object) -> bytes:
        """Encode ``[first, stored form of the state, last]``. Raise as `content` and `Codec.pack` do."""
        content = self.content(state)
        try:
            return codec.pack([first, content, last])
        except CodecError:
            if self._code is None:
                raise
            return codec.pack([first, codec.with_dumped_fields(state, content), last])

    def unpack(self, codec: Codec, packed: bytes, *, for_migration: bool = False, spares_last: bool = False) -> Any:
        """Decode the three parts that `pack` has encoded; the second is for `state`.

        Args:
            codec: The store's codec.
            packed: The result of `pack`.
            for_migration: Whether records that cannot be rebuilt become plain data, for `migrate`.
            spares_last: Whether a value in the last part that cannot be decoded becomes an `Undecoded`.

        Raises:
            CodecError: If a value that this code needs cannot be decoded.
        """

        def spare(parts: list[Any]) -> object:
            _, content, last = parts
            return [self._unknown_in(content), spares_last and last]

        return codec.unpack_stored(packed, for_migration=for_migration, spare=spare)

    def _unknown_in(self, content: Any) -> dict[str, Any]:
        """Return the stored fields that the class lacks. Unlike a nested record, a state has no other attributes."""
        if not self._is_record(content):
            return {}
        names = declared_names(cast("Code", self._code), self._kind) if self._fields is None else self._fields
        fields = self._by_name(content)
        return {name: it for name, it in fields.items() if name not in names and not self._is_cached(name)}

    def _is_record(self, content: Any) -> bool:
        """Return whether `content` has the stored form of this kind of record. An older schema's may not."""
        is_dict = self._code is not None and content.__class__ is dict
        return is_dict and (self._code is not Code.MODEL or "__dict__" in content)

    def _is_cached(self, name: str) -> bool:
        return type(getattr(self._kind, name, None)) is cached_property

    def state(self, content: Any, schema: int, actor: Migrates) -> Any:
        """Rebuild a state from its stored form.

        Args:
            content: The stored form.
            schema: The schema with which it was stored.
            actor: Migrates states of older schemas.

        Raises:
            StoreError: If the state cannot be loaded. The message names the field at fault, if any.
        """
        where = f"a state of schema {schema} is stored, which does not load as {self._name} of schema {self.schema}"
        if schema > self.schema:
            raise StoreError(f"{where}: it was written by newer code; run that here too", certainty=NOT_SENT)
        try:
            if schema < self.schema:
                old = self._read(self._by_name(content), is_outdated=True) if self._is_record(content) else content
                return self._migrated(self._changed(actor, old, schema))
            return self._loaded(content)
        except _MigrateRaised as error:
            cause = error.__cause__
            raise StoreError(
                f"{where}: migrate raised {type(cause).__name__}: {cause}; fix `migrate`", certainty=NOT_SENT
            ) from cause
        except Exception as error:  # whatever a constructor or `migrate` raises
            why = str(error) if isinstance(error, CodecError) else f"{type(error).__name__}: {error}"
            if "`migrate`" not in why:
                why += "; give the field a default, or raise `schema` and write `migrate`"
            raise StoreError(f"{where}: {why}", certainty=NOT_SENT) from error

    def _changed(self, actor: Migrates, old: Any, schema: int) -> Any:
        try:
            return actor.migrate(old, schema)
        except Exception as error:  # whatever the application's code raises
            raise _MigrateRaised from error

    def _migrated(self, new: Any) -> Any:
        if self._code is None or type(new) is self._kind:
            return new
        if not isinstance(new, dict):
            raise TypeError(f"migrate returned {new!r:.100}, but must return a {self._name} or its fields")
        fields = cast("dict[str, Any]", new)
        if self._fields is not None and (unknown := fields.keys() - self._fields - {_ATTRIBUTES}):
            raise CodecError(f"it has a field {min(unknown)!r}, which {self._name} has not: remove it in `migrate`")
        if self._code is Code.DATACLASS:
            return self._loaded(fields)
        attributes = fields.pop(_ATTRIBUTES, {})
        restore_attributes(state := self._kind(**fields), attributes)
        return state

    def _loaded(self, content: Any) -> Any:
        if self._code is None:
            return content
        if not isinstance(content, dict):
            raise CodecError("the stored state is not a record")
        fields = self._read(self._by_name(content))
        attributes = None if self._extras is None else fields.pop(_ATTRIBUTES, None)
        if unknown := self._unknown_in(content):
            missing = missing_in(self._code, self._kind, content) + [one for one in self._defaults if one not in fields]
            check_not_renamed(self._name, unknown, missing)
        state = put_together_record(self._code, self._kind, content)
        if unknown:
            carry(state, unknown)
        if attributes:
            restore_attributes(state, attributes)
        return state

    def _read(self, fields: dict[str, Any], *, is_outdated: bool = False) -> dict[str, Any]:
        """Rebuild, in place, the fields that pydantic or msgspec has written. `migrate` may get them as plain data."""
        for name, value in fields.items():
            if type(value) is DumpedField and (is_outdated or self._fields is None or name in self._fields):
                try:
                    fields[name] = load_field(self._kind, name, value.plain)
                except Exception:
                    if not is_outdated:
                        raise
                    fields[name] = value.plain
        return fields

    def _by_name(self, content: Any) -> dict[str, Any]:
        return fields_in(cast("Code", self._code), content)

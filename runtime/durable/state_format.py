"""The stored form of an actor's state, and migration from older schemas.

A record (dataclass, pydantic model, msgspec Struct) is stored as its fields by name. The actor declares the class, so
its name is not stored and it may be renamed or moved. Any other state is stored as a value.

On loading, missing fields get their defaults. An unknown field is an error rather than being dropped: the actor must
handle it with `schema` and `migrate`.
"""

from __future__ import annotations

from typing import Any, Protocol, cast

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ..codec.extensions import Code
from ..codec.records import content_of, keeps_all_in_dict, put_together_record

__all__ = ["StateForm"]

_RECORDS = frozenset({Code.DATACLASS, Code.MODEL, Code.STRUCT})
_FIELDS = "__dict__"
"""The key that holds the fields in a pydantic model's content."""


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
        self._is_dict = self._code is Code.DATACLASS and keeps_all_in_dict(kind)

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
        if self._fields is not None and not self._fields.issuperset(self._by_name(content)):
            unknown = self._by_name(content).keys() - self._fields
            raise TypeError(f"{self._name} has no field {min(unknown)!r}, and only fields are stored: declare it")
        return content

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
                old = content if self._code is None else self._by_name(content)
                return self._migrated(self._changed(actor, old, schema))
            return self._loaded(content)
        except _MigrateRaised as error:
            cause = error.__cause__
            raise StoreError(
                f"{where}: migrate raised {type(cause).__name__}: {cause}; fix `migrate`", certainty=NOT_SENT
            ) from cause
        except Exception as error:  # whatever a constructor or `migrate` raises
            why = str(error) if isinstance(error, CodecError) else f"{type(error).__name__}: {error}"
            advice = "give the field a default, or raise `schema` and write `migrate`"
            raise StoreError(f"{where}: {why}; {advice}", certainty=NOT_SENT) from error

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
        if self._code is not Code.DATACLASS:
            self._refuse_unknown(fields)
            return self._kind(**fields)
        return self._loaded(fields)

    def _loaded(self, content: Any) -> Any:
        if self._code is None:
            return content
        if not isinstance(content, dict):
            raise CodecError("the stored state is not a record")
        self._refuse_unknown(self._by_name(content))
        return put_together_record(self._code, self._kind, content)

    def _refuse_unknown(self, fields: dict[str, Any]) -> None:
        if self._fields is not None and (unknown := fields.keys() - self._fields):
            raise CodecError(f"it has a field {min(unknown)!r}, which {self._name} has not")

    def _by_name(self, content: Any) -> dict[str, Any]:
        fields: dict[str, Any] = content[_FIELDS] if self._code is Code.MODEL else content
        return fields

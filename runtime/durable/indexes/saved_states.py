"""Decodes the saved state of an actor that is not activated."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ....actors.context import Context
from ....actors.ref import display
from ..row_format import RowFormat, pages_of, split_head

if TYPE_CHECKING:
    from ....actors.actor import ActorType


def bare(payload: bytes | None) -> bytes | None:
    """Return the part of a row's payload that `RowFormat` reads, or None if the row has no state."""
    payload = split_head(payload)[0]
    return paged[0] if (paged := pages_of(payload)) else payload


class _Absent:
    """Stands in for the activation of an actor whose state is only migrated."""

    def __init__(self, key: Any, provided: Mapping[str, object]) -> None:
        self.key, self.provided = key, provided

    def create_context(self) -> Any:
        return self


class SavedStates:
    """The states of one class."""

    def __init__(self, actor: ActorType, form: RowFormat, provided: Mapping[str, object]) -> None:
        """Decode with `form`. A `migrate` can use ``context.key`` and the values in `provided`."""
        self.form, self._actor, self._provided = form, actor, provided

    def load(self, key: Any, schema: int, payload: bytes) -> Any:
        """Return the state in the result of `bare`, or raise a `StoreError` that names the actor."""
        migrates: Any = None
        if schema < self.form.schema:
            cls = self._actor.cls
            migrates = cls.__new__(cls)
            migrates.context = Context[Any](cast("Any", _Absent(key, self._provided)))
        try:
            return self.form.unpack(payload, schema, migrates)[0]
        except (StoreError, CodecError, TypeError, ValueError) as error:
            name, why = display(self._actor.name, key), error.args[0] if isinstance(error, StoreError) else error
            raise StoreError(f"{name}: its saved state does not load: {why}", certainty=NOT_SENT, actor=name) from error

"""The payload of a durable actor's row: ``[format version, state, reminders]``, encoded with the store's codec."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError

from .reminder_table import NO_REMINDERS, Reminder, ReminderTable

if TYPE_CHECKING:
    from ..codec.codec import Codec
    from .state_format import Migrates, StateForm

__all__ = ["RowFormat"]

FORMAT = 1
"""The version of the payload's layout, independent of the schema of the state in it."""

_EMPTY: list[Any] = []


class RowFormat:
    """Encodes and decodes the rows of one durable class."""

    __slots__ = ("_codec", "_form", "schema")

    def __init__(self, codec: Codec, form: StateForm) -> None:
        """Combine the store's codec with the stored form of the class's state."""
        self._codec = codec
        self._form = form
        self.schema = form.schema

    def pack(self, state: Any, reminders: ReminderTable) -> bytes:
        """Encode a state and its reminders.

        Raises:
            CodecError: If a value cannot be encoded. The message gives its path within the state.
            TypeError: If the state has the wrong type or an undeclared field.
        """
        content = None
        try:
            content = self._form.content(state)
            row = self._codec.pack([FORMAT, content, _EMPTY])  # its last byte is the empty list
            return row[:-1] + reminders.encoded(self._codec.pack) if reminders else row
        except CodecError as error:
            raise type(error)(str(self._codec.explain(content, "self.state"))) from error

    def without_reminders(self, payload: bytes, reminders: ReminderTable) -> bytes:
        """Cut the reminders off a payload that `pack` made with them, in any order."""
        return payload[: -len(reminders.encoded(self._codec.pack))] + self._codec.pack(_EMPTY) if reminders else payload

    def unpack(self, payload: bytes, schema: int, actor: Migrates) -> tuple[Any, ReminderTable]:
        """Decode a state and its reminders. A malformed payload raises `CodecError`, `TypeError` or `ValueError`.

        Raises:
            StoreError: If the state does not match its class and `actor` cannot migrate it.
        """
        version, content, stored = self._codec.unpack_stored(payload, for_migration=schema < self.schema)
        if version != FORMAT:
            raise CodecError(f"the row has format {version!r}, and this version of ringcast knows {FORMAT}")
        reminders = ReminderTable(map(Reminder.from_parts, stored)) if stored else NO_REMINDERS
        state = self._form.state(content, schema, actor)
        if schema < self.schema:
            self.pack(state, reminders)  # fails if `migrate` has left an outdated record in it
        return state, reminders

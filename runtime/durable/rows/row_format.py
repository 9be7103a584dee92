"""The payload of a durable actor's row: ``[format version, state, reminders]``, encoded with the store's codec.

If the reminders are in pages (`reminder_pages`), their list is empty and the version is a text that refers to them.
Release 0.1 cannot read pages. It refuses such a row, quotes that text in its error, and writes nothing over it.

A row with stored collections or unsent messages wraps that payload: ``[text, head, payload or nil]``; see `row_items`.
Earlier releases refuse it in the same way. A row with runs has another text, which all of them refuse.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError

from ...codec.cached_values import Place, cached_places, remove_cached
from ...codec.records import derives
from ...codec.reuse import KeptRecords, ReusingCodec
from ...stores.patched_payloads import PatchedPayload
from .comparison import encodes_to
from .reminder_table import NO_REMINDERS, Reminder, ReminderTable

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from ...codec.state_format import Migrates, StateForm

FORMAT = 1
"""The version of the payload's layout, independent of the schema of the state in it."""

_EMPTY: list[Any] = []
_START = bytes([0x93, FORMAT])
_PAGED = re.compile(
    rb"\x93\xd9.2, which needs a newer ringcast: (\d+) reminders in the items (reminders:[0-9a-f]+:)", re.DOTALL
)
_HEADED_TEXT = b"3, which needs a newer ringcast: it has stored collections or unsent messages"
_HEADED = bytes([0x93, 0xD9, len(_HEADED_TEXT)]) + _HEADED_TEXT + b"\xc6"
_RUNS_TEXT = b"4, which needs a newer ringcast: it has runs of resumable handlers".ljust(len(_HEADED_TEXT))
_HEADED_WITH_RUNS = _HEADED.replace(_HEADED_TEXT, _RUNS_TEXT)
_HEAD_START = len(_HEADED) + 4  # after the head's length
_NIL = b"\xc0"


def with_head(payload: bytes | None, head: bytes, *, has_runs: bool = False) -> bytes:
    """Wrap a payload, or the absence of a state, with the head of the row's items."""
    start = _HEADED_WITH_RUNS if has_runs else _HEADED
    return b"".join((start, len(head).to_bytes(4, "big"), head, payload or _NIL))


def split_head(payload: bytes | None) -> tuple[bytes | None, bytes | None]:
    """Return the arguments with which `with_head` made a payload; for any other, the payload and None."""
    if payload is None or not payload.startswith((_HEADED, _HEADED_WITH_RUNS)):
        return payload, None
    end = _end_of_head(payload)
    return None if payload[end:] == _NIL else payload[end:], payload[_HEAD_START:end]


def _end_of_head(payload: bytes) -> int:
    """Return where the state begins in a payload, which is 0 if it has no head."""
    if not payload.startswith((_HEADED, _HEADED_WITH_RUNS)):
        return 0
    return _HEAD_START + int.from_bytes(payload[len(_HEADED) : _HEAD_START], "big")


def as_patch_of(stored: bytes, payload: bytes) -> bytes:
    """Return a payload as a `PatchedPayload` if at most its head differs from the stored one, and else as it is."""
    if payload == stored:
        is_marked = type(payload) is PatchedPayload and payload.is_unchanged
        return payload if is_marked else PatchedPayload(payload)
    old_end = _end_of_head(stored)
    new_end = _end_of_head(payload)
    state = memoryview(payload)[new_end:]
    if len(state) == len(stored) - old_end and stored.endswith(state):
        return PatchedPayload.with_prefix(payload, new_end, replaced=old_end)
    return payload


def is_headless(payload: bytes | None) -> bool:
    """Return whether a payload is known to have no head. One in an unknown form may have one."""
    return payload is None or payload.startswith(_START) or _PAGED.match(payload) is not None


def is_only_head(payload: bytes | None) -> bool:
    """Return whether a payload holds no state."""
    return payload is None or (payload.endswith(_NIL) and split_head(payload)[0] is None)


def with_reminders(state: bytes, reminders: bytes) -> bytes:
    """Put an encoded array of reminders into the result of `RowFormat.pack`."""
    return state[:-1] + reminders


def with_pages(state: bytes, prefix: str, count: int) -> bytes:
    """Put a reference to pages of reminders into the result of `RowFormat.pack`."""
    version = f"2, which needs a newer ringcast: {count} reminders in the items {prefix}".encode()
    return bytes([0x93, 0xD9, len(version)]) + version + state[len(_START) :]


def pages_of(payload: bytes | None) -> tuple[bytes, str, int] | None:
    """Return the arguments with which `with_pages` made a payload; None for any other payload."""
    if payload is None or (found := _PAGED.match(payload)) is None:
        return None
    return _START + payload[found.end() :], found[2].decode(), int(found[1])


class RowFormat:
    """Encodes and decodes the rows of one durable class."""

    __slots__ = ("_codec", "_form", "_reusing", "schema", "unknown_fields", "writers")

    def __init__(self, codec: Codec, form: StateForm) -> None:
        """Combine the store's codec with the stored form of the class's state."""
        self._codec = codec
        self._form = form
        self._reusing: ReusingCodec | None = None
        self.schema = form.schema
        self.unknown_fields = form.unknown_fields
        self.writers: dict[str, bool] = {}
        """For each handler, whether its last call on a large state changed it."""

    def pack(self, state: Any, reminders: ReminderTable = NO_REMINDERS, kept: KeptRecords | None = None) -> bytes:
        """Encode a state, by default without reminders. Its records that are `kept` and unchanged take less time.

        A cached value that cannot be encoded is removed from its record, since its property can compute it again.

        Raises:
            CodecError: If a value cannot be encoded. The message gives its path within the state.
            TypeError: If the state has the wrong type or an undeclared field.
        """
        try:
            if kept is None:
                row = self._form.pack(self._codec, FORMAT, state, _EMPTY)  # its last byte is the empty list
            else:
                self._reusing = self._reusing or self._codec.like(ReusingCodec)
                row = self._reusing.pack_with(kept, lambda codec: self._form.pack(codec, FORMAT, state, _EMPTY))
            return with_reminders(row, reminders.encoded(self._codec.pack)) if reminders else row
        except CodecError as error:
            if self._remove_cached(state, lambda place, value: self._codec.refuses(value)):
                return self.pack(state, reminders, kept)
            shown = state if derives(state.__class__, "pydantic", "BaseModel") else self._form.content(state)
            raise type(error)(str(self._codec.explain(shown, "self.state"))) from error

    def remove_cached_since(self, state: Any, earlier: Callable[[], Any]) -> bool:
        """Remove the cached values that a state has gained, and return whether there were any.

        Args:
            state: It is changed in place.
            earlier: Returns a copy of the state as it was. It is called only if the state has cached values.
        """
        earlier_places = functools.cache(lambda: cached_places(earlier()))
        return self._remove_cached(state, lambda place, value: place not in earlier_places())

    def _remove_cached(self, state: Any, should_remove: Callable[[Place, object], bool]) -> bool:
        return remove_cached(state, should_remove, includes_root=self._form.stores_cached_values)

    async def packs_to(self, state: Any, packed: bytes) -> bool:
        """Return whether ``pack(state) == packed``, without blocking the loop."""
        try:
            content = self._form.content(state)
        except (CodecError, TypeError):
            return False
        return await encodes_to([FORMAT, content, _EMPTY], packed, self._codec.pack)

    def unpack(self, payload: bytes, schema: int, actor: Migrates) -> tuple[Any, ReminderTable]:
        """Decode a state and its reminders. A malformed payload raises `CodecError`, `TypeError` or `ValueError`.

        Raises:
            StoreError: If the state does not match its class and `actor` cannot migrate it.
        """
        self._form.check_not_newer(schema)
        is_older = schema < self.schema
        version, content, stored = self._form.unpack(self._codec, payload, for_migration=is_older, spares_last=True)
        if is_older and stored:  # `migrate` does not see reminders, so their arguments get no stand-ins
            stored = self._codec.unpack_stored(payload, spare=lambda row: row)[2]
        if version != FORMAT:
            raise CodecError(f"the row has format {version!r}, and this version of ringcast knows {FORMAT}")
        reminders = ReminderTable(map(Reminder.from_parts, stored)) if stored else NO_REMINDERS
        state = self._form.state(content, schema, actor)
        if schema < self.schema:
            self.pack(state, reminders)  # fails if `migrate` has left an outdated record in it
        return state, reminders

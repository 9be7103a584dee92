"""The payload of a durable actor's row, which is a msgpack array in one of four formats.

1. ``[1, state, reminders]``, encoded with the store's codec.
2. ``[text, state, []]``, if the reminders are in pages (see `reminder_pages`). The text says where those are.
3. ``[text, head, payload or nil]``, if the row has stored collections or unsent messages (see `row_items`). The inner
   payload has format 1 or 2.
4. The same with another text, if the row has runs.

The texts take the place of the format's number. A release that does not know a format rejects the row, quotes the text
in its error, and writes nothing over it. They are stored, so they cannot be reworded.

The state of an application's actor is saved with a digest of its declared types; see `row_stamp`.

The functions here convert between the formats by joining and slicing bytes, so the state is not encoded again.
"""

import functools
import re
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from ringcast.errors import CodecError

from ....actors.stored import declared_in
from ...codec.cached_values import Place, cached_places, remove_cached
from ...codec.codec import Codec
from ...codec.factories import fields_with_factories
from ...codec.records import derives
from ...codec.reuse import KeptRecords, ReusingCodec
from ...codec.state_format import Migrates, StateForm
from ...codec.type_stamp import TypeStamp, had_collection
from ...codec.unknown_fields import Doubt
from ...codec.value_bytes import with_stamp
from ...stores.patched_payloads import PatchedPayload
from .comparison import encodes_to
from .reminder_table import NO_REMINDERS, Reminder, ReminderTable
from .row_stamp import stamp_as_reminders, stamp_of, start_of_reminders, with_stamp_in_reminders

FORMAT = 1
"""The version of the payload's layout, independent of the schema of the state in it."""

REMINDERS_PART = 2
"""The position of the reminders in a decoded payload of format 1 or 2."""

# msgpack's type markers
_ARRAY_OF_3 = b"\x93"
_STR_8 = b"\xd9"  # One byte of length follows.
_BIN_32 = b"\xc6"  # Four bytes of length follow.
_NIL = b"\xc0"
_NO_REMINDERS = b"\x90"


def _start_with_text(text: bytes) -> bytes:
    """Return the first bytes of a payload that has a text in place of its format's number."""
    return _ARRAY_OF_3 + _STR_8 + bytes([len(text)]) + text


_EMPTY_LIST: list[Any] = []

_PLAIN_START = _ARRAY_OF_3 + bytes([FORMAT])
_PAGED_START = re.compile(
    rb"\x93\xd9.2, which needs a newer ringcast: (?P<total>\d+) reminders "
    rb"in the items (?P<prefix>reminders:[0-9a-f]+:)",
    re.DOTALL,
)

_ITEMS_TEXT = b"3, which needs a newer ringcast: it has stored collections or unsent messages"
# This text is padded, so that the head has the same offset in both formats.
_RUNS_TEXT = b"4, which needs a newer ringcast: it has runs of resumable handlers".ljust(len(_ITEMS_TEXT))
_ITEMS_START = _start_with_text(_ITEMS_TEXT) + _BIN_32
_RUNS_START = _start_with_text(_RUNS_TEXT) + _BIN_32
_STARTS_WITH_HEAD = (_ITEMS_START, _RUNS_START)

_HEAD_LENGTH_OFFSET = len(_ITEMS_START)
_HEAD_OFFSET = _HEAD_LENGTH_OFFSET + 4


class PagedPayload(NamedTuple):
    """The parts of a payload whose reminders are in pages.

    Attributes:
        state: The payload in format 1, without reminders.
        prefix: The start of the keys of the items that hold the pages.
        reminder_count: The number of reminders in all pages.
    """

    state: bytes
    prefix: str
    reminder_count: int


def with_head(payload: bytes | None, head: bytes, *, has_runs: bool = False) -> bytes:
    """Wrap a payload, or the absence of a state, with the head of the row's items."""
    start = _RUNS_START if has_runs else _ITEMS_START
    return b"".join((start, len(head).to_bytes(4, "big"), head, payload or _NIL))


def split_head(payload: bytes | None) -> tuple[bytes | None, bytes | None]:
    """Return the inner payload and the head, each None if the row has none. This undoes `with_head`."""
    if payload is None or not payload.startswith(_STARTS_WITH_HEAD):
        return payload, None
    end = _end_of_head(payload)
    head = payload[_HEAD_OFFSET:end]
    inner = payload[end:]
    if inner == _NIL:
        return None, head
    return inner, head


def _end_of_head(payload: bytes) -> int:
    """Return where the state begins in a payload, which is 0 if it has no head."""
    if not payload.startswith(_STARTS_WITH_HEAD):
        return 0
    return _HEAD_OFFSET + int.from_bytes(payload[_HEAD_LENGTH_OFFSET:_HEAD_OFFSET], "big")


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
    return payload is None or payload.startswith(_PLAIN_START) or _PAGED_START.match(payload) is not None


def is_only_head(payload: bytes | None) -> bool:
    """Return whether a payload holds no state."""
    if payload is None:
        return True
    if not payload.endswith(_NIL):  # This saves copying the state.
        return False
    inner, _ = split_head(payload)
    return inner is None


def with_reminders(state: bytes, reminders: bytes) -> bytes:
    """Put an encoded array of reminders into the result of `RowFormat.pack`."""
    return state[:-1] + reminders  # The last byte is the empty list of reminders.


def with_pages(state: bytes, prefix: str, count: int) -> bytes:
    """Put a reference to pages of reminders into the result of `RowFormat.pack`."""
    text = f"2, which needs a newer ringcast: {count} reminders in the items {prefix}".encode()
    return _start_with_text(text) + state[len(_PLAIN_START) :]


def pages_of(payload: bytes | None) -> PagedPayload | None:
    """Undo `with_pages`, or return None if the payload's reminders are not in pages."""
    if payload is None:
        return None
    match = _PAGED_START.match(payload)
    if match is None:
        return None
    state = _PLAIN_START + payload[match.end() :]
    return PagedPayload(state, match["prefix"].decode(), int(match["total"]))


class RowFormat:
    """Encodes and decodes the rows of one durable class."""

    def __init__(self, codec: Codec, form: StateForm, collections: Collection[str] = ()) -> None:
        """Combine the store's codec with the stored form of the class's state, and the names of its collections."""
        self._codec = codec
        self._form = form
        self._reusing_codec: ReusingCodec | None = None
        self.schema = form.schema
        self._collections = collections
        self._stamp = TypeStamp(form.annotation, collections)
        self.writers: dict[str, bool] = {}
        """For each handler, whether its last call on a large state changed it."""

    @classmethod
    def of(cls, codec: Codec, actor_class: Any) -> RowFormat:
        """Return the format for a subclass of `DurableActor`."""
        return cls(codec, StateForm(actor_class.__state_type__, actor_class.schema), list(declared_in(actor_class)))

    # ---- encoding ----

    def pack(self, state: Any, reminders: ReminderTable = NO_REMINDERS, kept: KeptRecords | None = None) -> bytes:
        """Encode a state, by default without reminders. The bytes of unchanged records are reused from `kept`.

        A cached value that cannot be encoded is removed from its record, since its property can compute it again.

        Raises:
            CodecError: If a value cannot be encoded. The message gives its path within the state.
            TypeError: If the state has the wrong type or an undeclared field.
        """
        try:
            if kept is None:
                row = self._form.pack(self._codec, FORMAT, state, _EMPTY_LIST)
            else:
                if self._reusing_codec is None:
                    self._reusing_codec = self._codec.like(ReusingCodec)
                row = self._reusing_codec.pack_with(
                    kept, lambda codec: self._form.pack(codec, FORMAT, state, _EMPTY_LIST)
                )
            if reminders:
                return with_reminders(row, reminders.encoded(self._codec.pack))
            return row
        except CodecError as error:
            if self._remove_cached(state, lambda place, value: self._codec.refuses(value)):
                return self.pack(state, reminders, kept)
            is_model = derives(state.__class__, "pydantic", "BaseModel")
            content = state if is_model else self._form.content(state)
            explanation = self._codec.explain(content, "self.state")
            raise type(error)(str(explanation)) from error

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
        except CodecError, TypeError:
            return False
        return await encodes_to([FORMAT, content, _EMPTY_LIST], packed, self._codec.pack)

    # ---- the stamp ----

    @functools.cached_property
    def _stamp_as_reminders(self) -> bytes:
        return stamp_as_reminders(self._stamp.stored)

    def stamped(self, payload: bytes, packed: bytes) -> bytes:
        """Return the payload to store, given the result of `pack` and that with its reminders or their pages."""
        if payload is not packed:
            if (paged := pages_of(payload)) is not None:
                state = with_stamp(packed, self._stamp.stored) or packed
                return with_pages(state, paged.prefix, paged.reminder_count)
            if len(payload) > len(packed):
                return with_stamp_in_reminders(payload, len(packed) - 1, self._stamp.stored)
        return b"".join((memoryview(packed)[:-1], self._stamp_as_reminders))  # a slice of bytes would be a copy

    def without_own_stamp(self, payload: bytes) -> bytes | None:
        """Return a payload as `pack` has made it, if it has no reminders and was saved under this code's types."""
        ending = self._stamp_as_reminders
        return payload[: -len(ending)] + _NO_REMINDERS if payload.endswith(ending) else None

    def has_no_other_stamp(self, payload: bytes) -> bool:
        """Return whether a well-formed payload was saved under this code's types, as far as is known."""
        stamp = stamp_of(payload) or self._stamp.first_in(self._codec.field_history)
        return stamp in (self._stamp.stored, self._stamp.packed)

    def require_collections(self, payload: bytes, schema: int, stored: Collection[str]) -> None:
        """Raise `StoreError` if one of the `stored` collections of a row seems to have been renamed.

        That is so if the code which saved the row had one that is no longer declared, and lacked one that is empty now.
        """
        undeclared = [name for name in stored if name not in self._collections]
        stamp = stamp_of(payload) if undeclared and schema == self.schema else None
        if stamp is None:
            return
        gone = [name for name in undeclared if had_collection(stamp, name)]
        new = [name for name in self._collections if name not in stored and not had_collection(stamp, name)]
        if gone and new:
            raise self._form.refusal(
                schema,
                f"it has items in the collection {min(gone)!r}, which the class no longer declares, and the new "
                f"collection {min(new)!r} would start empty. If it was renamed, declare it with name={min(gone)!r}. "
                f"Otherwise give the class `schema = {schema + 1}`",
            )

    # ---- decoding ----

    @functools.cached_property
    def fields_with_factories(self) -> list[bytes]:
        """The encoded names of the fields whose default may be another at each load."""
        return list(map(self._codec.pack, fields_with_factories(self._stamp.record_classes)))

    def has_factory_run(self, payload: bytes, packed: bytes) -> bool:
        """Return whether loading a payload has filled such a field. `packed` is the encoding of the loaded state."""
        names = self.fields_with_factories
        if not names or payload.startswith(memoryview(packed)[:-1]):
            return False
        stored = payload[: start_of_reminders(payload)]
        return any(packed.count(name) > stored.count(name) for name in names)

    def unpack(
        self, payload: bytes, schema: int, actor: Migrates, doubts: list[Doubt] | None = None
    ) -> tuple[Any, ReminderTable]:
        """Decode a state and its reminders. A malformed payload raises `CodecError`, `TypeError` or `ValueError`.

        If the payload has no stamp, its nested records that look renamed are loaded, and are added to `doubts`.

        Raises:
            StoreError: If the state does not match its class and `actor` cannot migrate it.
        """
        self._form.check_not_newer(schema)
        needs_migration = schema < self.schema
        doubts = [] if doubts is None else doubts
        version, content, stored_reminders = self._form.unpack(
            self._codec, payload, for_migration=needs_migration, spares_last=True, doubts=doubts, stamp_of=stamp_of
        )
        if needs_migration and stored_reminders:
            # `migrate` does not see reminders, so decode their arguments again, without stand-ins for outdated records.
            stored_reminders = self._codec.unpack_stored(payload, spare=lambda row: row)[REMINDERS_PART]
        if version != FORMAT:
            raise CodecError(
                f"the row has format {version!r}, and this version of ringcast knows {FORMAT}; "
                "upgrade ringcast on this node"
            )

        reminders = ReminderTable(map(Reminder.from_parts, stored_reminders)) if stored_reminders else NO_REMINDERS
        state = self._form.state(content, schema, actor, None, doubts)
        if needs_migration:
            self.pack(state, reminders)  # This raises if `migrate` has left an outdated record in the state.
        elif doubts or reminders or not payload.endswith(self._stamp_as_reminders):
            state = self._fitted(state, payload, doubts)
        return state, reminders

    def _fitted(self, state: Any, payload: bytes, doubts: list[Doubt]) -> Any:
        """Return a state as today's declarations mean it, or raise `StoreError`."""
        stamp = stamp_of(payload)
        history = self._codec.field_history
        try:
            if doubts:
                self._stamp.require_no_renaming(doubts, stamp, history)
            if stamp in (self._stamp.stored, self._stamp.packed):
                return state
            return self._stamp.fitted(state, stamp, "state", packed=payload, history=history)
        except CodecError as error:
            raise self._form.refusal(self.schema, str(error)) from error

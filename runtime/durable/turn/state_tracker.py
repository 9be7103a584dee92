"""Keeps a durable actor's state beside its last save: encodes it, notices changes outside turns, and rolls it back.

A rollback decodes the last save into the objects that the state consists of; see `state_parts`. Where that may leave an
attribute ahead of the state, the actor is *made anew* instead.

A change of the state outside any turn is *stray*. It is saved soon after by a turn of its own (`maintenance`); if that
is impossible, it is logged.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import CodecError, StoreError

from ...codec.unknown_fields import carrying
from ...stores import Claimed
from ..rows.reminder_table import NO_REMINDERS, ReminderTable
from .built_attributes import BuiltAttributes
from .encoding_cache import LEAST_BYTES, EncodingCache
from .maintenance import USE_A_TURN
from .start_reads import StartReads
from .state_parts import NOTED_MAX, StateParts

if TYPE_CHECKING:
    from ....actors.durable import DurableActor
    from .cell import TransactionalCell

SLICED_STATE = 128 << 10
"""The encoded size in bytes above which a state is checked for changes in slices."""


class StateTracker:
    """The state of one cell's actor.

    Attributes:
        row_format: Encodes the states of the class.
        last_saved: The encoded state, without reminders, as of the last save, or of the start.
        parts: The objects that the state consisted of before the running turn.
        has_unchecked_reads: Whether a `read_only` handler may have left a change in the state; see `read_guard`.
    """

    __slots__ = (
        "_background_ver",
        "_built",
        "_busy",
        "_cell",
        "_may_have_strayed",
        "_start_reads",
        "_unknown",
        "has_unchecked_reads",
        "last_saved",
        "parts",
        "row_format",
    )

    def __init__(self, cell: TransactionalCell) -> None:
        """Start with no state."""
        self._cell = cell
        self.row_format = cell.store.form_of(cell.kind.actor)
        self.last_saved = b""
        self.parts: StateParts | None = None
        self.has_unchecked_reads = False
        self._unknown: dict[str, Any] = {}
        """The stored state's fields that only newer code has. They outlive a replacement of the state."""
        self._busy: EncodingCache | None = None
        self._built: BuiltAttributes | None = None
        self._start_reads: StartReads | None = None
        self._may_have_strayed = False
        """Whether the state may have changed outside a transaction since it was last compared or saved."""
        self._background_ver = -1
        """The row's version when a handler's task last ran outside a transaction."""

    @property
    def _actor(self) -> DurableActor[Any]:
        return cast("DurableActor[Any]", self._cell.actor)

    # ---- encoding --------------------------------------------------------------------------------

    def load(self, actor: DurableActor[Any], row: Claimed) -> ReminderTable:
        """Give an actor that has not run its ``__init__`` the state of a row. Return the rest of the payload."""
        cell = self._cell
        if row.payload is None:
            actor.state, in_row = actor.initial_state(), NO_REMINDERS
            cell.store.on_no_state(cell.kind.actor)
        else:
            actor.state, in_row = self._unpack(row.payload, row.schema, actor)
        # A migrated state is not written until it changes. Rollbacks restore this encoding of it.
        self.last_saved = self.pack(actor)
        if cell.spawn_state is None and cell.kind.traits.is_guarded:
            self._start_reads = StartReads.watch(actor)
        return in_row

    def record_collection_use(self) -> None:
        """Record that the actor uses a stored collection, which matters only while it starts."""
        if self._start_reads is not None:
            self._start_reads.has_any = True

    def started(self) -> None:
        """Note the attributes that the actor has after its `on_start`."""
        self.parts = None  # most actors are idle, and should take little memory
        reads, self._start_reads = self._start_reads, None
        if reads is not None and reads.end(self._actor):
            self._built = BuiltAttributes.of(self._actor)

    def reset(self) -> bytes | None:
        """Replace the state with an initial one, and return its `snapshot`."""
        self._actor.state, self._unknown = self._actor.initial_state(), {}
        return self.snapshot()

    def pack(self, actor: Any = None) -> bytes:
        """Encode the state, by default that of the cell's actor; errors name the actor."""
        owner: Any = self._cell.actor if actor is None else actor
        state = owner.state
        kept = None
        if len(self.last_saved) >= LEAST_BYTES and not self._cell.life.is_ending:
            self._busy = self._busy or EncodingCache(self._cell.host.loop)
            kept = self._busy.records()
        try:
            return self.row_format.pack(carrying(state, self._unknown) if self._unknown else state, NO_REMINDERS, kept)
        except (CodecError, TypeError) as error:
            raise type(error)(f"{self._cell.name}: its state cannot be stored: {error}") from error

    def close(self) -> None:
        """Free what only further turns would need."""
        if self._busy is not None:
            self._busy.drop()

    def snapshot(self) -> bytes | None:
        """Encode the state; return None if there is none or it cannot be encoded."""
        try:
            return None if self._cell.actor is None else self.pack()
        except (CodecError, TypeError):
            return None

    def initial(self) -> bytes:
        """Encode a new initial state."""
        return self.row_format.pack(self._actor.initial_state())

    async def is_unchanged(self, method: str) -> bool:
        """Compare a large state with the last save, unless the handler `method` has probably changed it."""
        return not self.row_format.writers.get(method) and await self.row_format.packs_to(
            self._actor.state, self.last_saved
        )

    def _unpack(self, payload: bytes, schema: int, actor: DurableActor[Any]) -> tuple[Any, ReminderTable]:
        """Decode the state and the reminders, or raise a `StoreError` that names the actor."""
        try:
            stored = self.row_format.unpack(payload, schema, actor)
            self._unknown = self.row_format.unknown_fields(stored[0])
            return stored
        except StoreError as error:
            raise self._cell.failure(f"{self._cell.name}: {error.args[0]}") from error
        except (CodecError, TypeError, ValueError) as error:
            raise self._cell.row.undecodable(error) from error

    # ---- stray changes ---------------------------------------------------------------------------

    def record_task_step(self) -> None:
        """Record that a handler's task is about to run outside a transaction."""
        cell = self._cell
        self._background_ver = cell.row.version + cell.is_saving
        self._may_have_strayed = True
        cell.maintenance.check_later()

    @property
    def has_background_work(self) -> bool:
        """Whether a background task may have changed the state since the last save."""
        return self._background_ver >= self._cell.row.version

    def note_stray_change(self) -> None:
        """Have a stray change saved at once."""
        self._may_have_strayed = True
        self._cell.maintenance.check_soon(0.0)

    def has_stray_change(self) -> bool:
        """Return whether the state differs from the last save. Call it only between transactions."""
        self._may_have_strayed = self._cell.actor is not None and self.snapshot() != self.last_saved
        return self._may_have_strayed

    # ---- rolling back ----------------------------------------------------------------------------

    def mark(self) -> bytes | None:
        """Prepare for a rollback of the turn that begins. Return a `snapshot` if the state may have a stray change."""
        before = None
        if self._may_have_strayed:
            self._may_have_strayed, self.parts, before = False, None, self.snapshot()
        actor: Any = self._cell.actor
        has_attributes = len(actor.__dict__) > 2 or bool(getattr(actor, "__slots__", ()))  # besides context and state
        most = NOTED_MAX if has_attributes else 1
        if (self.parts is None or self.parts.most < most) and self._cell.kind.traits.is_guarded:
            self.parts = StateParts(actor.state, most)
        if self._built and self.parts and not ((shared := self._cell.shared) and shared.has_unsaved_turns):
            self._built.note(actor, self.parts)
        return before

    def roll_back(self, before: bytes | None, *, has_company: bool, has_failed_save: bool) -> None:
        """Undo a turn, back to what `mark` returned or else to the last save; see `Transaction` for the flags."""
        cell, parts, before = self._cell, self.parts, before or self.last_saved
        if cell.row.is_stale and before != self.last_saved:
            cell.maintenance.report_loss("the actor's last save has failed")
        elif has_company and self.snapshot() != before:
            what = "a turn is rolled back, and with it whatever a task changed in the state meanwhile"
            cell.host.log.warning(what, actor=cell.name, advice=USE_A_TURN)
        if before != self.last_saved:
            self.note_stray_change()
        self.restore(before)
        if self._built and has_failed_save and cell.actor is not None and not cell.row.is_stale:
            name = self._built.ahead(cell.actor, parts or StateParts(None, 1))
            if name is not None:
                what = "a save has failed, and an attribute may be ahead of the state: the actor is made anew"
                advice = "if it is not built from the state, start it as None, and create it at its first use"
                cell.host.log.warning(what, actor=cell.name, attribute=name, advice=advice)
                cell.renew()

    def decoded(self, payload: bytes) -> Any:
        """Return a new state from a `snapshot`."""
        return self.row_format.unpack(payload, self.row_format.schema, self._actor)[0]

    def restore(self, payload: bytes) -> None:
        """Go back to `last_saved`, or to a later `snapshot`: one from outside a transaction, or a savepoint."""
        cell, actor = self._cell, self._actor
        if cell.actor is None or cell.row.is_stale:
            return  # the actor never started, or is about to end
        try:
            saved, _ = self._unpack(payload, self.row_format.schema, actor)
            parts, self.parts = self.parts or StateParts(None, 1), None
            if not cell.kind.traits.is_guarded:
                actor.state = saved  # by a new object the owner of a queue knows that its memory is outdated
            elif self.snapshot() != payload or parts.have_moved(actor.state):
                actor.state = parts.restored(saved, cell.store.codec.pack)
                self._renew_for_holder(parts)
            if payload == self.last_saved:
                self.last_saved = self.pack()  # sets may have another order now
        except (StoreError, CodecError, TypeError) as error:  # the state's class rejects the values that were saved
            self.cannot_be_undone(error)

    def cannot_be_undone(self, error: Exception) -> None:
        """End the activation, because what it has saved does not decode."""
        cell = self._cell
        cell.row.is_stale = True
        cell.host.log.error("a state cannot be undone, so its activation ends", actor=cell.name, exc_info=error)

    def _renew_for_holder(self, parts: StateParts) -> None:
        cell, advice = self._cell, "keep a key or an index instead, and look the part up in self.state"
        attribute, is_certain = parts.holder_of_replaced(self._actor)
        if is_certain:
            what = "an attribute refers to a part of the state that a rollback has replaced: the actor is made anew"
            cell.host.log.error(what, actor=cell.name, attribute=attribute, advice=advice)
            cell.renew()
        elif attribute is not None:
            what = "a rollback has replaced a part of the state, and an attribute is too large to be searched for it"
            cell.host.log.warning(what, actor=cell.name, attribute=attribute, advice=f"if it holds parts, {advice}")

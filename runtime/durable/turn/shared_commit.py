"""Turns that share a commit: waiting messages run one after the other, are written once, and are answered in order.

Each turn is a transaction that ends in a *savepoint* instead of a write. One that raises goes back to the savepoint
before it. Replies, exceptions and effects are *held* until the write, because each may rest on an earlier turn.

A turn that asks, saves or takes long has the turns before it written first. For that write its own changes are hidden,
only while the write is planned and while it is noted, so the handler need not stop.

References:
    DeWitt and others. "Implementation techniques for main memory database systems". SIGMOD 1984: group commit.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Generator
from contextvars import Context, copy_context
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.clock import monotonic
from ringcast.errors import CodecError, StoreError

from ....actors.blame import Blame, blame
from ....actors.turn import Turn, set_turn
from ...activation.messages.call_errors import classify_error
from ...activation.messages.delivery import DeliveryAttempt, WorkflowSink
from ...activation.messages.envelope import Envelope
from ...activation.messages.mailbox import uncharge
from .savepoint import NO_CHANGES, SHARED_MAX, Savepoint
from .transaction import Transaction

if TYPE_CHECKING:
    from .cell import TransactionalCell

ITEMS_MAX = 1024
"""The changed items from which no further turn joins: each savepoint copies them."""

MAX_SAVE_DELAY = 0.02
"""Seconds after which no further turn joins, and those that have ended wait for no running one."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})


class _Held(NamedTuple):
    """The outcome of a turn that is not saved yet."""

    envelope: Envelope
    value: Any
    error: BaseException | None


class SharedTurn(Transaction):
    """One turn of a shared commit."""

    __slots__ = ("_shared",)

    def __init__(self, cell: TransactionalCell, envelope: Envelope, shared: SharedCommit) -> None:
        """Open the transaction of the cell's current turn."""
        super().__init__(cell, envelope)
        self._shared: SharedCommit | None = shared

    def stand_for_all(self) -> None:
        """Become an ordinary transaction, to which the later turns add what they have to save and to release."""
        self._shared, self.receipt, self._calls = None, (), None

    async def _save(self) -> None:
        if (shared := self._shared) is None:
            await super()._save()
            return
        if shared.writing is not None:
            await shared.earlier_saved()
        if not (self.is_over and shared.takes(self)):
            await shared.earlier_saved()
            shared.is_closed = True
            await super()._save()

    def roll_back(self) -> None:
        """Undo the turn, and no other."""
        if self._shared is None or not self._shared.rolls_back(self):
            super().roll_back()


class SharedCommit:
    """The turns of one activation that are written together.

    Attributes:
        writing: The write of the ended turns, if a running turn has begun it.
        is_closed: Whether no further turn joins.
        stored_replies: What the store has for the keys of the waiting calls.
    """

    def __init__(self, cell: TransactionalCell) -> None:
        """Start with no turn."""
        self._cell = cell
        self.writing: asyncio.Task[None] | None = None
        self.is_closed = False
        self.stored_replies: dict[str, bytes | None] = {}
        self._held: list[_Held] = []
        self._whole: Transaction | None = None
        """The first turn that has ended well. It has the effects, items and replies of all."""
        self._state = b""
        self._point = NO_CHANGES
        self._parts: Any = None
        """The objects that the state consisted of before the first turn."""
        self._failure: StoreError | None = None
        """Why the ended turns were not written for a running one, which rests on them."""
        self._has_failed_actor = False

    # ---- the turns -------------------------------------------------------------------------------

    async def run(self, first: Envelope) -> bool:
        """Run a message and those like it that wait behind it. Return whether the actor has failed."""
        cell, variables = self._cell, len(copy_context())
        queue = cell.queue or ()
        waiting = list(takewhile(cell.may_share, islice(queue, SHARED_MAX - 1)))
        timer = cell.host.loop.call_later(MAX_SAVE_DELAY, self.save_earlier, context=Context())
        cell.shared = self
        try:
            await self._turn(first, [first, *waiting])
            end = monotonic() + MAX_SAVE_DELAY
            for envelope in waiting:
                if self.is_closed or (now := monotonic()) > end or not self._may_go_on(variables):
                    break
                if cell.queue and cell.queue[0] is envelope:  # unless it was cancelled meanwhile
                    self._take(envelope)
                    await self._turn(envelope) if now <= envelope.deadline else cell.expire(envelope)
            timer.cancel()
            await self._commit(first)
        finally:
            timer.cancel()
            cell.shared = None
            for envelope, _, _ in self._held:
                lost = cell.host.aborted_error(cell, envelope, "was cancelled because its activation is ending")
                cell.host.refuse(envelope, cell.key, lost)
        cell.current = None
        await asyncio.sleep(0)  # those who were answered often call again at once, and then share the next commit
        return self._has_failed_actor

    def _may_go_on(self, variables: int) -> bool:
        cell = self._cell
        return (
            cell.life.is_serving
            and cell.host.gate.is_open
            and not (cell.requests or cell.state.has_unchecked_reads or cell.row.is_stale)
            and (cell.items is None or len(cell.items.changes) < ITEMS_MAX)
            and len(copy_context()) <= max(variables, 1)  # a handler's context variable must not reach the next
        )

    def _take(self, envelope: Envelope) -> None:
        cell = self._cell
        assert cell.queue is not None
        cell.queue.popleft()
        uncharge(envelope)
        if cell.backlog is not None:
            cell.backlog.turns += 1
        if cell.parked or cell.withheld_credit:
            cell.use_freed_room()

    def _begin(self, envelope: Envelope) -> None:
        cell = self._cell
        cell.number = cell.turn = cell.number + 1
        cell.current, cell.since = envelope, monotonic()
        set_turn(Turn(cell, cell.turn, envelope))

    async def _turn(self, envelope: Envelope, look_up: list[Envelope] | None = None) -> None:
        cell, sink = self._cell, envelope.sink
        self._begin(envelope)
        try:
            if look_up is not None:
                with contextlib.suppress(StoreError):  # after a failure, each turn reads its own
                    await cell.prefetch(look_up)
            value = await cell.run_transaction(envelope)
        except asyncio.CancelledError as cancelled:
            self.is_closed = True
            self._has_failed_actor |= cell.handle_error(envelope, cancelled)
        except BaseException as raised:
            error = classify_error(cell, envelope.message, raised)
            whose = blame(error, is_asked=sink is not None, has_run=True, failures=cell.kind.actor.failures)
            parts = (*error.args, *vars(error).values())  # a later turn could change what they refer to
            self.is_closed |= bool(whose & Blame.SUPERVISOR) or not _SCALARS.issuperset(map(type, parts))
            self._held.append(_Held(envelope, None, error))
        else:
            if isinstance(sink, DeliveryAttempt):
                sink.is_staged = True
            elif sink is not None and type(value) not in _SCALARS:
                with contextlib.suppress(CodecError):  # its sink reports that
                    value = cell.host.codec.copy(value)
            self._held.append(_Held(envelope, value, None))

    def open(self, envelope: Envelope) -> SharedTurn:
        """Open the transaction of the running turn."""
        return SharedTurn(self._cell, envelope, self)

    # ---- the end of a turn -----------------------------------------------------------------------

    def takes(self, turn: SharedTurn) -> bool:
        """Make a savepoint after a turn that has returned. Return False if the turn needs a write of its own."""
        cell, state = self._cell, self._cell.state
        if self._failure is not None:
            raise self._failure
        if turn.deleted or turn.spoiled_by or turn.has_saved:
            return False
        if len(packed := state.pack()) > cell.store.max_state_bytes // 2:  # so that it fails alone if it is too large
            return False
        has_changed = packed != (self._state or state.last_saved)
        if has_changed and not cell.row.is_stored:  # a later turn may go back to the initial state, which is not stored
            return False
        for participant in cell.participants:
            if not participant.may_share(has_changed):
                return False
        for participant in cell.participants:
            participant.prepare()
        if (whole := self._whole) is None:
            self._whole, self._parts = (whole := turn), state.parts
            turn.stand_for_all()
        else:
            whole.items += turn.items
            whole.replies += turn.replies
            whole.has_company |= turn.has_company
            for effect in turn.effects or ():
                whole.defer(*effect)
        whole.has_changed |= has_changed
        self._state, self._point, state.parts = packed, Savepoint.of(cell), None
        return True

    @property
    def has_unsaved_turns(self) -> bool:
        """Whether turns have ended that a failed write would undo."""
        return self._whole is not None or self.writing is not None

    def rolls_back(self, turn: SharedTurn) -> bool:
        """Undo a turn back to the last savepoint. Return False if it goes back to the last write instead."""
        cell = self._cell
        if self._whole is None or self._failure is not None:
            return False
        turn.drop_effects()
        self._point.install(cell)
        if cell.items is not None:
            cell.items.note_rollback()
        cell.state.restore(turn.before or self._state)
        return True

    # ---- the write -------------------------------------------------------------------------------

    async def _commit(self, first: Envelope) -> None:
        """Write the turns that have ended, and answer them."""
        cell = self._cell
        if self.writing is not None:
            await asyncio.wait([self.writing])
        if (whole := self._whole) is not None and self._failure is not None:
            cell.state.parts = self._parts
            whole.roll_back()
            self._fail(self._failure)
        elif whole is not None:
            # No caller can cancel this turn, which belongs to all.
            self._begin(Envelope(first.message, sink=WorkflowSink(cell.host.node_id, "", None), cause=first.cause))
            cell.shared, cell.transaction, cell.state.parts = None, whole, self._parts
            whole.turn = Turn(cell, cell.turn, cell.current)
            try:
                await whole.finish(_nothing())
            except asyncio.CancelledError as error:
                assert cell.current is not None
                cell.handle_error(cell.current, error)
                return
            except Exception as error:
                self._fail(error)
        self._answer()

    def _fail(self, error: BaseException) -> None:
        self._held = [_Held(envelope, None, error) for envelope, _, _ in self._held]
        if self._cell.items is not None:
            self._cell.items.forget_receipts()

    def _answer(self) -> None:
        held, self._held = self._held, []
        for envelope, value, error in held:
            if error is not None:
                self._has_failed_actor |= self._cell.report_error(envelope, error)
            elif envelope.sink is not None:
                envelope.sink.reply(envelope.number, value)

    def holds_back(self) -> bool:
        """Return whether the running code belongs to a turn that must wait for `earlier_saved` before it asks."""
        return self._whole is not None and self._cell.is_in_transaction()

    async def earlier_saved(self) -> None:
        """Wait until the turns before the running one are written and answered, or raise why they were not."""
        self.save_earlier()
        if self.writing is not None:
            await asyncio.wait([self.writing])
        if self._failure is not None:
            raise self._failure

    def save_earlier(self) -> None:
        """Begin to write the turns before the running one, and take no further one."""
        self.is_closed = True
        if self._whole is not None and not (self.writing or self._failure or self._cell.transaction is None):
            self.writing = self._cell.host.background(self._write_earlier(self._whole))

    async def _write_earlier(self, whole: Transaction) -> None:
        cell = self._cell
        try:
            with self._at_savepoint(whole), self._earlier_state():
                write, packed = whole.plan(self._state)
            if write is not None:
                await whole.write(write)
                with self._at_savepoint(whole, is_written=True):
                    parts = cell.state.parts
                    whole.committed(write, packed)
                    cell.state.parts = parts
        except StoreError as error:
            self._failure = error
            self._fail(error)
        else:
            self._whole = None
            await whole.release()
        self.writing = None
        self._answer()

    @contextlib.contextmanager
    def _at_savepoint(self, whole: Transaction, *, is_written: bool = False) -> Generator[None]:
        """Hide what the running turn has changed beside the state."""
        cell, running, later = self._cell, self._cell.transaction, Savepoint.of(self._cell)
        self._point.install(cell)
        cell.transaction = whole
        try:
            yield
        finally:
            cell.transaction, written, self._point = running, self._point, Savepoint.of(cell)
            later.install(cell)
            if is_written:
                written.subtract(cell)

    @contextlib.contextmanager
    def _earlier_state(self) -> Generator[None]:
        """Give the actor the state of the savepoint, for participants that derive something from it."""
        actor: Any = self._cell.actor
        live, actor.state = actor.state, self._cell.state.decoded(self._state)
        try:
            yield
        finally:
            actor.state = live


async def _nothing() -> None:
    """Stand for the handlers, which have ended."""

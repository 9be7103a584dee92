"""Group commit for one actor: waiting messages run one after the other, are written once, and are answered in order.

Handlers opt in with ``shares_commit=True``. Each turn is a transaction that ends in a *savepoint* instead of a write.
One that raises goes back to the savepoint before it. Replies, exceptions and effects are *held* until the write,
because each may rest on an earlier turn that is not saved yet.

A turn that asks another actor, saves, or takes long has the turns before it written first. Its own changes must not get
into that write. They are hidden only for the two moments in which the write is planned and is recorded as committed, so
its handler can keep running.

References:
    DeWitt and others. "Implementation techniques for main memory database systems". SIGMOD 1984: group commit.
"""

import asyncio
import contextlib
from collections.abc import Callable, Generator
from contextvars import Context, copy_context
from functools import partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast._timing.clock import monotonic
from ringcast.errors import CodecError, StoreError

from ....actors.blame import Blame, blame
from ....actors.turn import Turn, set_turn
from ...activation.messages.call_errors import classify_error
from ...activation.messages.delivery import DeliveryAttempt, WorkflowReplyTarget
from ...activation.messages.envelope import Envelope
from ...activation.messages.mailbox import uncharge
from ...stores import Reply
from .containers import SCALARS
from .savepoint import NO_CHANGES, SHARED_MAX, Savepoint
from .transaction import Transaction

if TYPE_CHECKING:
    from .cell import TransactionalCell
    from .state_parts import StateParts

ITEMS_MAX = 1024
"""The number of changed items from which no further turn joins, because each savepoint copies them."""

MAX_SAVE_DELAY = 0.02
"""Seconds after which no further turn joins, and those that have ended wait for no running one."""


class _HeldOutcome(NamedTuple):
    """The result or the exception of a turn, which its caller gets only after the shared write."""

    envelope: Envelope
    value: Any
    error: BaseException | None


class SharedTurn(Transaction):
    """One turn of a shared commit. Its save makes a savepoint, and its rollback goes back to the last one."""

    __slots__ = ("_shared",)

    def __init__(self, cell: TransactionalCell, envelope: Envelope, shared: SharedCommit) -> None:
        super().__init__(cell, envelope)
        self._shared: SharedCommit | None = shared

    def become_combined(self) -> None:
        """Become the ordinary transaction that is written for all turns, and to which the later ones add their changes.

        Its own handler has returned, so its receipt is among its items by now, and its calls were awaited.
        """
        self._shared = None
        self.receipt = ()
        self._awaited_calls = None

    async def _save(self) -> None:
        """Join the shared commit. A turn that cannot, or that saves early, writes alone after the turns before it."""
        shared = self._shared
        if shared is None:
            await super()._save()
            return
        if shared.writing is not None:  # No savepoint can be made while the earlier turns are being written.
            await shared.earlier_saved()
        if self.is_over and shared.try_add(self):
            return
        await shared.earlier_saved()
        shared.is_closed = True
        await super()._save()

    def roll_back(self) -> None:
        """Undo this turn, and none of those before it."""
        if self._shared is None or not self._shared.roll_back_to_savepoint(self):
            super().roll_back()

    def keep_task_change(self, apply: Callable[[bytes], bytes]) -> None:
        """Have the change survive a rollback of this turn, and also one of the unsaved turns before it."""
        super().keep_task_change(apply)
        if self._shared is not None and self._shared.combined is not None:
            self._shared.combined.keep_task_change(apply)

    @property
    def _state_at_start(self) -> bytes:
        if self._shared is None or self._shared.combined is None:
            return super()._state_at_start
        return self._shared.savepoint_state


class SharedCommit:
    """The turns of one activation that are written together.

    Attributes:
        writing: The task that writes the ended turns while a later turn is still running, if there is one.
        is_closed: Whether no further turn joins.
        combined: The transaction of the first turn that has returned. It has the effects, items and replies of all.
        savepoint_state: The encoded state after the last turn that has returned.
        stored_replies: What the store has under the idempotency keys of the waiting calls, which was read ahead.
    """

    def __init__(self, cell: TransactionalCell) -> None:
        self._cell = cell
        self.writing: asyncio.Task[None] | None = None
        self.is_closed = False
        self.stored_replies: dict[str, bytes | None] = {}
        self._held: list[_HeldOutcome] = []
        self.combined: Transaction | None = None
        self.savepoint_state = b""
        self._savepoint = NO_CHANGES
        """The changes beside the state, after the last turn that has returned."""
        self._original_parts: StateParts | None = None
        """The objects that the state consisted of before the first turn, for a rollback of all turns."""
        self._write_error: StoreError | None = None
        """Why `writing` has failed. The running turn rests on the turns that were lost, so it must fail too."""
        self._has_actor_failed = False

    # ---- running the turns -----------------------------------------------------------------------

    async def run(self, first: Envelope) -> bool:
        """Run a message and those behind it in the mailbox that may share its commit, write them, and answer them.

        Returns:
            Whether an exception has failed the actor, so that it must take no further message.
        """
        cell = self._cell
        context_size = len(copy_context())
        followers = list(takewhile(cell.may_share, islice(cell.queue or (), SHARED_MAX - 1)))
        timer = cell.host.loop.call_later(MAX_SAVE_DELAY, self.save_earlier, context=Context())
        cell.shared = self
        try:
            await self._run_turn(first, prefetch_for=[first, *followers])
            deadline = monotonic() + MAX_SAVE_DELAY  # for handlers that never suspend, so that the timer cannot fire
            for envelope in followers:
                now = monotonic()
                if self.is_closed or now > deadline or not self._may_add_turn(context_size):
                    break
                if not cell.queue or cell.queue[0] is not envelope:  # Its caller has cancelled it meanwhile.
                    continue
                self._pop_from_mailbox(envelope)
                if now > envelope.deadline and not cell.put_off(envelope):
                    cell.expire(envelope)
                else:
                    await self._run_turn(envelope)
            timer.cancel()
            await self._commit(first)
        finally:
            timer.cancel()
            cell.shared = None
            # Outcomes are left over only if this task was cancelled.
            for held in self._held:
                error = cell.host.aborted_error(cell, held.envelope, "was cancelled because its activation is ending")
                cell.host.refuse(held.envelope, cell.key, error)
        cell.current = None
        await asyncio.sleep(0)  # Those who were answered often call again at once, and then share the next commit.
        return self._has_actor_failed

    def _may_add_turn(self, context_size: int) -> bool:
        """Return whether another turn may run before the write.

        `context_size` is the number of context variables that were set before the first turn.
        """
        cell = self._cell
        if not cell.life.is_serving or not cell.host.gate.is_open:  # The activation ends, or the node has no lease.
            return False
        # A `Context.turn` block is waiting for the actor, or the state must be checked or loaded again.
        if cell.requests or cell.state.has_unchecked_reads or cell.row.is_stale:
            return False
        if cell.items is not None and len(cell.items.changes) >= ITEMS_MAX:
            return False
        # A context variable that a handler has set must not reach the next. The one that names the turn may.
        return len(copy_context()) <= max(context_size, 1)

    def _pop_from_mailbox(self, envelope: Envelope) -> None:
        """Remove the first message from the mailbox, and give its room to senders that wait."""
        cell = self._cell
        assert cell.queue is not None
        cell.queue.popleft()
        uncharge(envelope)
        if cell.backlog is not None:  # It measures how fast an overloaded actor works.
            cell.backlog.turns += 1
        # Local senders wait in `parked`, and remote ones for their credit.
        if cell.parked or cell.withheld_credit:
            cell.use_freed_room()

    def _begin_turn(self, envelope: Envelope) -> None:
        """Make a message the actor's current one, in a turn with a new number."""
        cell = self._cell
        cell.number += 1
        cell.turn = cell.number
        cell.current = envelope
        cell.since = monotonic()
        set_turn(Turn(cell, cell.turn, envelope))

    async def _run_turn(self, envelope: Envelope, prefetch_for: list[Envelope] | None = None) -> None:
        """Run one message up to its savepoint, and hold its outcome. First read ahead for `prefetch_for`, if given."""
        cell = self._cell
        reply_to = envelope.reply_to
        self._begin_turn(envelope)
        try:
            if prefetch_for is not None:
                with contextlib.suppress(StoreError):  # After a failure, each turn reads for itself.
                    await cell.prefetch(prefetch_for)
            value = await cell.run_transaction(envelope)
        except asyncio.CancelledError as cancelled:
            # A cancellation reveals nothing of the unsaved turns, so it is not held.
            self.is_closed = True
            self._has_actor_failed |= cell.handle_error(envelope, cancelled)
        except BaseException as raised:
            error = classify_error(cell, envelope.message, raised)
            blamed = blame(error, is_asked=reply_to is not None, has_run=True, failures=cell.actor_class.actor.failures)
            will_fail_actor = blamed & Blame.SUPERVISOR
            # The exception may refer to parts of the state, which a later turn could change before it is sent.
            error_parts = (*error.args, *vars(error).values())
            if will_fail_actor or not SCALARS.issuperset(map(type, error_parts)):
                self.is_closed = True
            self._held.append(_HeldOutcome(envelope, None, error))
        else:
            if isinstance(
                reply_to, DeliveryAttempt
            ):  # A sent message has no reply. The next of its sender may now run.
                reply_to.is_staged = True
            elif reply_to is not None and type(value) not in SCALARS:
                # The result may be a part of the state too. If it cannot be encoded, answering reports that.
                with contextlib.suppress(CodecError):
                    value = cell.host.codec.copy(value)
            self._held.append(_HeldOutcome(envelope, value, None))

    def open(self, envelope: Envelope) -> SharedTurn:
        """Open the transaction of the running turn."""
        return SharedTurn(self._cell, envelope, self)

    # ---- savepoints ------------------------------------------------------------------------------

    def try_add(self, turn: SharedTurn) -> bool:
        """Add a turn whose handler has returned to the shared write, and make a savepoint after it.

        Returns:
            False if the turn needs a write of its own. Nothing is added then.
        """
        cell = self._cell
        state = cell.state
        if self._write_error is not None:
            raise self._write_error

        # May it share? Not if it has deleted the state or saved early, or a `read_only` handler has changed the state.
        if turn.deleted_state or turn.spoiled_by or turn.has_saved:
            return False
        packed = state.pack()
        if len(packed) > cell.store.max_state_bytes // 2:  # If the row turns out too large, this turn must fail alone.
            return False
        has_changed = packed != (self.savepoint_state or state.last_saved)
        # A later turn may go back to the initial state, which is not stored.
        if has_changed and not cell.row.is_stored:
            return False
        for participant in cell.participants:
            if not participant.may_share(has_changed):
                return False

        # Merge it into the combined transaction.
        if turn.replies_if_written:  # They are made now, because a later turn may change this one's result.
            turn.replies_if_written = tuple(partial(_as_it_is, make()) for make in turn.replies_if_written)
        for participant in cell.participants:
            participant.prepare()
        combined = self.combined
        if combined is None:
            combined = self.combined = turn
            self._original_parts = state.parts
            turn.become_combined()
        else:
            combined.items += turn.items
            combined.replies += turn.replies
            combined.replies_if_written += turn.replies_if_written
            for effect, undo in turn.effects or ():
                combined.defer(effect, undo)
        combined.has_changed |= has_changed

        self.savepoint_state = packed
        self._savepoint = Savepoint.capture(cell)
        state.parts = None  # The next turn records them anew.
        return True

    @property
    def has_unsaved_turns(self) -> bool:
        """Whether turns have returned that a failed write would undo."""
        return self.combined is not None or self.writing is not None

    def roll_back_to_savepoint(self, turn: SharedTurn) -> bool:
        """Undo a turn that has raised. Return False if there is no valid savepoint, so that the last write counts."""
        cell = self._cell
        if self.combined is None or self._write_error is not None:
            return False
        turn.drop_effects()
        self._savepoint.restore(cell)
        if cell.items is not None:
            cell.items.note_rollback()  # tells the loops over collections that are open
        # `stray_state` is the state at the turn's start, if code outside any turn may have changed it.
        cell.state.restore(turn.stray_state or self.savepoint_state)
        return True

    # ---- the write after the last turn -----------------------------------------------------------

    async def _commit(self, first: Envelope) -> None:
        """Write the turns that have returned and are not written yet, and answer all that are held."""
        cell = self._cell
        if self.writing is not None:
            await asyncio.wait([self.writing])
        combined = self.combined
        if combined is not None and self._write_error is not None:
            cell.state.parts = self._original_parts
            combined.roll_back()
            self._fail_held(self._write_error)
        elif combined is not None:
            # The write is a turn of its own, which belongs to all callers. Its reply target is none of theirs, so that
            # none of them can cancel it.
            envelope = Envelope(
                first.message, reply_to=WorkflowReplyTarget(cell.host.node_id, "", None), cause=first.cause
            )
            self._begin_turn(envelope)
            cell.shared = None
            cell.transaction = combined
            cell.state.parts = self._original_parts
            combined.turn = Turn(cell, cell.turn, envelope)
            try:
                await combined.finish(_no_handler())
            except asyncio.CancelledError as error:  # The activation is ending, and `run` fails the held calls.
                assert cell.current is not None
                cell.handle_error(cell.current, error)
                return
            except Exception as error:
                self._fail_held(error)
        self._answer_held()

    def _fail_held(self, error: BaseException) -> None:
        """Replace all held outcomes by the error of the write. Even an exception may rest on a turn that is lost."""
        self._held = [_HeldOutcome(held.envelope, None, error) for held in self._held]
        if self._cell.items is not None:
            self._cell.items.receipts.clear()  # The turns of sent messages have cached theirs as if they were saved.

    def _answer_held(self) -> None:
        """Give the callers their results and exceptions, in the order of the turns."""
        outcomes = self._held
        self._held = []
        for envelope, value, error in outcomes:
            if error is not None:
                self._has_actor_failed |= self._cell.report_error(envelope, error)
            elif envelope.reply_to is not None:
                envelope.reply_to.reply(envelope.number, value)

    # ---- writing the earlier turns while a later one runs ----------------------------------------

    def holds_back(self) -> bool:
        """Return whether the running code must await `earlier_saved` before it asks another actor.

        Its ask could otherwise reveal the changes of earlier turns, which may yet be lost.
        """
        return self.combined is not None and self._cell.is_in_transaction()

    async def earlier_saved(self) -> None:
        """Wait until the turns before the running one are written and answered, or raise why they were not."""
        self.save_earlier()
        if self.writing is not None:
            await asyncio.wait([self.writing])
        if self._write_error is not None:
            raise self._write_error

    def save_earlier(self) -> None:
        """Let no further turn join, and begin to write the turns before the running one, unless that has begun."""
        self.is_closed = True
        if self.combined is None or self.writing is not None or self._write_error is not None:
            return
        if self._cell.transaction is not None:  # Otherwise no handler is running, and the usual write follows.
            self.writing = self._cell.host.background(self._write_earlier(self.combined))

    async def _write_earlier(self, combined: Transaction) -> None:
        """Write the turns up to the last savepoint and answer them, while the handler of a later turn is suspended."""
        cell = self._cell
        try:
            with self._changes_of_savepoint(combined), self._state_of_savepoint():
                write, packed = combined.plan(self.savepoint_state)
            if write is not None:
                await combined.write(write)
                with self._changes_of_savepoint(combined, is_written=True):
                    running_turns_parts = cell.state.parts  # `committed` drops them, but that turn may yet roll back.
                    combined.committed(write, packed)
                    cell.state.parts = running_turns_parts
        except StoreError as error:
            self._write_error = error
            self._fail_held(error)
        else:
            self.combined = None
            await combined.release()
        self.writing = None
        self._answer_held()

    @contextlib.contextmanager
    def _changes_of_savepoint(self, combined: Transaction, *, is_written: bool = False) -> Generator[None]:
        """Within the block, hide what the running turn has changed beside the state. The block must not suspend.

        Args:
            combined: It is the actor's open transaction within the block.
            is_written: Whether the block records the savepoint's changes as committed. They are then taken out of the
                running turn's changes, which began as a copy of them.
        """
        cell = self._cell
        running_transaction = cell.transaction
        running_changes = Savepoint.capture(cell)
        self._savepoint.restore(cell)
        cell.transaction = combined
        try:
            yield
        finally:
            earlier_changes = self._savepoint
            self._savepoint = Savepoint.capture(cell)  # Planning a write adds to the changes.
            cell.transaction = running_transaction
            running_changes.restore(cell)
            if is_written:
                earlier_changes.subtract(cell)

    @contextlib.contextmanager
    def _state_of_savepoint(self) -> Generator[None]:
        """Within the block, give the actor the savepoint's state, for participants that derive something from it."""
        actor: Any = self._cell.actor
        live_state = actor.state
        actor.state = self._cell.state.decoded(self.savepoint_state)
        try:
            yield
        finally:
            actor.state = live_state


def _as_it_is(reply: Reply) -> Reply:
    return reply


async def _no_handler() -> None:
    """Take the place of a handler in the combined transaction, whose handlers have all returned."""

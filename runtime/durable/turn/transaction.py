"""The path of a durable turn: load, run, save, release.

1. **Load.** An activation claims its row and decodes the state, once (`row_claim`, `state_tracker`).
2. **Run.** A `Transaction` is open while the handler runs. It holds back the turn's *effects*: tells, spawns and
   timers. They are validated and copied when the handler requests them.
3. **Save.** If the state, an item or a `TurnParticipant` has changed, one write stores them all, on condition that the
   row's version is unchanged.
4. **Release.** Only then do the effects run, in order, and the caller gets the reply. If the process dies in between,
   the effects are lost, as any told message may be.

A turn that raises or cannot be saved is rolled back, and its effects are dropped.

References:
    Strom, Yemini. "Optimistic recovery in distributed systems". TOCS 1985: output commit.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CodecError, StaleActivation, StoreError, VersionConflict

from ....actors.turn import Turn
from ...activation.cell import NOT_NOW, UPKEEP
from ...activation.messages.envelope import Envelope
from ...stores import Reply, Write, Written
from .awaited_calls import AwaitedCalls
from .inline_save import InlineSave
from .row_claim import ItemChanges
from .state_tracker import SLICED_STATE
from .write_carrier import WriteCarrier

if TYPE_CHECKING:
    from ...activation.context.timers import CellTimer
    from ...activation.tasks.runner import TurnRunner
    from .cell import TransactionalCell

Effect = Callable[[], Awaitable[None] | None]


# ---- 2. run --------------------------------------------------------------------------------------


async def transact(
    cell: TransactionalCell, running: Awaitable[Any], envelope: Envelope, reply_of: Callable[[Any], Reply] | None = None
) -> Any:
    """Run a coroutine that has not started as the transaction of the cell's current turn; see `Transaction.finish`."""
    if cell.state.has_unchecked_reads:
        cell.read_guard.before_transaction()
    transaction = Transaction(cell, envelope) if cell.shared is None else cell.shared.open(envelope)
    return await transaction.finish(running, reply_of)


async def _abort(carrier: WriteCarrier, error: BaseException) -> None:
    """Roll back a turn's carrier. Raise what the turn ends with, unless that is `error` itself."""
    if isinstance(error, GeneratorExit):  # the coroutine is being closed, and must not wait
        return
    explained = carrier.explain(error)
    await carrier.abort()
    if explained is not error:
        raise explained from explained.__cause__


class Transaction:
    """One turn of a durable actor.

    Attributes:
        turn: The running turn.
        deleted: The encoded initial state that `delete_state` has set. The save deletes the state if it still is that.
        timers: The timers that the turn has made.
        has_changed: Whether the next save writes in any case, as when turns that share it have changed the state.
        has_failed_save: Whether a save of the turn has raised.
        has_saved: Whether a save has written something or released effects, which no rollback takes back.
        is_in_doubt: Whether the last early save was cancelled or got no answer, so that it may have been written.
        items: Changes to the row's items, which the next save writes.
        spoiled_by: A `read_only` handler that changed the state during the turn, which then must not be saved.
        receipt: The item which records that a sent message was handled. Only the turn's last save writes it.
        replies: The replies that the next save stores under their idempotency keys.
        before: The encoded state at the start, if it had changes from outside any turn, which a rollback keeps.
        effects: What waits for the save, each with what reverts its bookkeeping; None if nothing does.
        is_over: Whether the handler has ended, so that its tasks can add nothing more.
        has_company: Whether a task of another turn has run meanwhile, and may have changed the state.
    """

    __slots__ = (
        "_calls",
        "before",
        "cell",
        "deleted",
        "effects",
        "has_changed",
        "has_company",
        "has_failed_save",
        "has_saved",
        "is_in_doubt",
        "is_over",
        "items",
        "receipt",
        "replies",
        "spoiled_by",
        "timers",
        "turn",
    )

    def __init__(self, cell: TransactionalCell, envelope: Envelope, marks: bool = True) -> None:
        """Open the transaction of the cell's current turn. One that `marks` the state can undo changes of it."""
        self.cell = cell
        self.turn = Turn(cell, cell.turn, envelope)
        self.has_failed_save = self.is_over = self.has_company = self.has_saved = self.is_in_doubt = False
        self.has_changed = False
        self.items: ItemChanges = ()
        self.receipt: ItemChanges = ()
        self.replies: tuple[Reply, ...] = ()
        self.deleted: bytes | None = None
        self.timers: list[CellTimer] | None = None
        self.spoiled_by: str | None = None
        self.effects: list[tuple[Effect, Callable[[], object] | None]] | None = None
        self._calls: AwaitedCalls | None = None
        self.before = cell.state.mark() if marks else None
        cell.transaction = self

    def defer(self, effect: Effect, undo: Callable[[], object] | None = None) -> None:
        """Defer an effect until the turn is saved. `undo` reverts any bookkeeping for it on rollback."""
        if self.effects is None:
            self.effects = []
        self.effects.append((effect, undo))

    def start_later(self, timer: CellTimer) -> None:
        """Start a timer with the save."""
        if self.timers is None:
            self.timers = []
        self.timers.append(timer)
        self.defer(timer.start)

    def require_await(self, call: Coroutine[Any, Any, Any]) -> None:
        """Note a call that the handler must await."""
        if self._calls is None:
            self._calls = AwaitedCalls()
        self._calls.add(call)

    async def finish(self, running: Awaitable[Any], reply_of: Callable[[Any], Reply] | None = None) -> Any:
        """Await the handler, then save and release, or roll back. Return the handler's result.

        Args:
            running: The handler, or the rest of it if it began inline.
            reply_of: Encodes the result, if it is to be stored with the state.
        """
        cell = self.cell
        try:
            value = await running
            if cell.cancelling == cell.turn:
                await asyncio.sleep(0)  # raises a cancellation that arrived during the handler's last step
            if self._calls is not None and self._calls.lack_await:
                raise self._unawaited(self._calls)
            self.is_over, self.items = True, self.items + self.receipt
            if reply_of is not None:
                self.replies += (reply_of(value),)
            await self._save()
        except BaseException as error:
            cell.transaction = None
            self.roll_back()
            if isinstance(carrier := cell.row.writer, WriteCarrier):
                await _abort(carrier, error)
            if not (isinstance(error, StoreError) and error.actor in (None, cell.name)):
                raise
            if self.is_partly_saved and error.certainty is NOT_SENT:
                of_turn = copy.copy(error)  # NOT_SENT is true of one request, but not of the call
                of_turn.certainty = MAYBE_EXECUTED
                raise of_turn from error
            raise
        cell.transaction = None
        return value

    # ---- 3. save ---------------------------------------------------------------------------------

    async def _save(self) -> None:
        cell, state = self.cell, self.cell.state
        is_same = len(state.last_saved) > SLICED_STATE and await state.is_unchanged(self.method)
        for participant in cell.participants:
            if participant.must_wait:
                await participant.before_save()
        write, packed = self.plan(state.last_saved if is_same else None)
        if write is not None:
            await self.commit(write, packed)
            self.has_saved, self.is_in_doubt = True, False
        self.deleted = None
        self._release_participants()
        if self.effects:
            await self.release()

    def save_inline(self, runner: TurnRunner) -> Any:
        """Save a turn whose handler has returned inline, by a callback of the store and without a task.

        Returns:
            The same as `Cell.run_now`. `NOT_NOW` leaves the turn to `finish`, as for all that may have to wait.
        """
        cell, begin = self.cell, self.cell.store.begin
        if (
            begin is None
            or self.effects
            or self.deleted
            or cell.cancelling
            or runner.task.cancelling()
            or len(cell.state.last_saved) > SLICED_STATE
            or (self._calls is not None and self._calls.lack_await)
            or (cell.participants and cell.must_wait)
        ):
            return NOT_NOW
        try:
            write, packed = self.plan(None)
        except (CodecError, TypeError, StoreError):
            return NOT_NOW  # `finish` hits the same error, and reports it
        value = cell.host.runners.release(runner)
        if write is None:
            self.end_inline()
            return value
        return InlineSave(self, value, write, packed).start(begin)

    def plan(self, packed: bytes | None) -> tuple[Write | None, bytes]:
        """Return the write, or None if nothing has changed, and the encoded state. `packed` is that, if it is known."""
        cell, state = self.cell, self.cell.state
        if self.spoiled_by is not None:
            raise cell.failure(
                f"{cell.name}: the turn is {self.undone}, because the read_only handler {self.spoiled_by} changed the "
                f"state during it. {self.advice.capitalize()}"
            )
        packed = packed or state.pack()
        has_changed = packed != state.last_saved or self.has_changed
        if len(packed) > SLICED_STATE:
            state.row_format.writers[self.method] = has_changed
        if is_deletion := packed == self.deleted:
            has_changed = cell.row.is_stored
        has_records = False
        for participant in cell.participants:
            has_records |= participant.prepare()
        has_changed |= has_records or (cell.items is not None and cell.items.has_changes)
        if has_changed or self.items or self.is_in_doubt or self.replies:
            is_used = bool(self.replies) or (has_records and not self.is_maintenance)
            return cell.row.next_write(packed, self.items, self.replies, is_deletion, is_used), packed
        if is_deletion:  # nothing was stored, but this initial state may differ from the last
            state.last_saved, state.parts = packed, None
        return None, packed

    async def commit(self, write: Write, packed: bytes, first: Awaitable[Written] | None = None) -> None:
        """Commit the write of an encoded state. `first` is the result of the first attempt, if that has begun.

        Raises:
            StoreError: If the write failed; see `RowClaim.commit`.
        """
        await self.write(write, first)
        self.committed(write, packed)

    async def write(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        """Wait until the store has taken a write; see `commit`."""
        try:
            await self.cell.row.commit(write, first)
        except StoreError as error:
            self.has_failed_save = True
            unsaved = self._unsaved(error)
            unsaved.is_transient = True
            raise unsaved from error

    async def save_early(self) -> None:
        """See `Context.save`."""
        if self._calls is not None and self._calls.has_dropped_call:
            raise self._unawaited(self._calls)
        try:
            await self._save()
        except BaseException as error:
            self.has_failed_save |= isinstance(error, Exception)
            is_refused = isinstance(error, StoreError) and error.certainty is NOT_SENT
            self.is_in_doubt |= self.cell.row.is_stale and not is_refused
            raise

    async def save_items(self, items: ItemChanges) -> None:
        """Save the state of a built-in actor now, in one write with changes to the row's items; see `commit`."""
        cell, packed = self.cell, self.cell.state.pack()
        # A built-in actor commits once in a turn, so this is the write that a sent message takes effect with.
        await self.commit(cell.row.next_write(packed, self.items + items + self.receipt), packed)
        self.receipt = ()
        self._release_participants()

    # ---- 4. release ------------------------------------------------------------------------------

    def committed(self, write: Write, packed: bytes) -> None:
        """Make a committed write the point to which the actor rolls back."""
        cell = self.cell
        self.items, self.replies, self.before, self.has_changed = (), (), None, False
        cell.state.last_saved, cell.state.parts = packed, None
        cell.row.committed(write)
        if (items := cell.items) is not None:
            items.commit()
            if items.has_garbage:
                cell.maintenance.check_soon()
        for participant in cell.participants:
            participant.commit()

    def _release_participants(self) -> None:
        for participant in self.cell.participants:
            participant.release()

    async def release(self) -> None:
        """Run the effects in order. Errors are only logged, because the turn is already saved."""
        effects, self.effects, self.has_saved = self.effects, None, True
        for effect, _ in effects or ():
            try:
                done = effect()
                if done is not None:
                    await done
            except Exception as error:
                self.cell.host.log.error("an effect of a saved turn failed", actor=self.cell.name, exc_info=error)

    def end_inline(self) -> None:
        """Close a saved inline turn, which has no effects, and free the actor."""
        cell = self.cell
        cell.transaction = None
        if cell.participants:
            self._release_participants()
        cell.release()

    # ---- or else: roll back ----------------------------------------------------------------------

    def drop_effects(self) -> None:
        """Revert the bookkeeping of the effects that wait."""
        effects, self.effects = self.effects, None
        for _, undo in reversed(effects or ()):
            if undo is not None:
                undo()

    def roll_back(self) -> None:
        """Undo all that is not saved."""
        cell = self.cell
        self.drop_effects()
        if cell.items is not None:
            cell.items.roll_back()
        for participant in cell.participants:
            participant.roll_back()
        has_failed_save = (self.is_over or self.has_failed_save) and not self.is_maintenance
        cell.state.roll_back(self.before, has_company=self.has_company, has_failed_save=has_failed_save)

    def explain(self, error: BaseException) -> BaseException:
        """Return what a `Context.turn` block raises whose code has raised `error`; see `WriteCarrier.explain`."""
        writer = self.cell.row.writer
        return writer.explain(error) if isinstance(writer, WriteCarrier) else error

    @property
    def method(self) -> str:
        """The name of the turn's handler or hook."""
        name: str = self.turn.envelope.message.name
        return name

    @property
    def is_maintenance(self) -> bool:
        """Whether no handler or hook runs in the turn; see `maintenance`."""
        return self.method == UPKEEP

    @property
    def runs_no_handler(self) -> bool:
        """Whether the turn is maintenance, or only starts a run."""
        return self.is_maintenance or self.turn.envelope.message.options.resumable

    @property
    def is_partly_saved(self) -> bool:
        """Whether a rollback may leave a part of the turn in effect."""
        return self.has_saved or self.is_in_doubt

    @property
    def undone(self) -> str:
        """The words for how much of the turn a rollback undoes."""
        return "undone only from its last context.save() on" if self.is_partly_saved else "undone"

    @property
    def advice(self) -> str:
        """The advice for the caller of a turn that was rolled back."""
        if self.is_partly_saved:
            return "another call would repeat the part before that, so look at the state first"
        return "the call can be made again"

    def _unawaited(self, calls: AwaitedCalls) -> RuntimeError:
        return RuntimeError(
            f"{self.cell.name}.{self.method} is {self.undone}, because it called {calls.refuse()}() and did not wait "
            f"for that: add `await`"
        )

    def _unsaved(self, error: StoreError) -> StoreError:
        """Return the error of a failed write, which says what is left of the turn."""
        cell, what = self.cell, f"{self.cell.name} could not save its changes"
        if self.is_in_doubt and isinstance(error, StaleActivation):
            why = "an earlier context.save() of this turn was cancelled or got no answer, and has probably been written"
            advice = "The rest of the turn is undone, and the actor reloads: look at its state before you try again"
            return cell.failure(f"{what}: {why}. {advice}", VersionConflict, MAYBE_EXECUTED)
        what += f": {error.args[0]}"
        if error.certainty is NOT_SENT:
            what += f". The turn is {self.undone}: {self.advice}"
        return cell.failure(what, type(error), error.certainty)

"""The cell of a durable actor, which claims the actor's row and runs each exclusive turn and hook as a transaction.

`transaction` has the path of a turn. This file connects it to the cell's life.

A failed claim fails the waiting calls and is retried with the next call, so a store outage ends no actor.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, Certainty, CodecError, ConfigError, RingcastError, StoreError

from ...actors.actor import Actor
from ...actors.durable import DurableActor
from ...actors.messages import Message
from ...actors.resumable import GuardedState
from ...actors.stored import Stored
from ...actors.turn import IN_A_METHOD, Turn, current_turn, refuse_between_steps
from ...discovery.partitions.groups import BUILT_IN
from ..activation.cell import NOT_NOW, Cell
from ..activation.context import open_transaction
from ..activation.delivery import Delivery, Unanswered
from ..activation.envelope import Envelope, Sink
from ..activation.handler_tasks import GuardedCoroutine
from ..activation.idempotency import Remembered
from ..activation.life import STOPPED_REASONS
from ..stores import Claimed
from .collections.stored_collections import open_collection
from .durable_context import DurableContext
from .outbox.outbox import Outbox
from .reminders.reminders import KEEP_RUNNING, Reminders
from .rows.row_items import RowItems
from .runs.askers import withdraw_early
from .runs.runs import Runs
from .turn.kept_state import KeptState
from .turn.maintenance import Upkeep
from .turn.read_guard import ReadGuard
from .turn.recorded_turns import run_keyed, run_sent, run_tick
from .turn.row_claim import RowClaim
from .turn.shared_commit import SharedCommit
from .turn.transaction import Transaction, load, transact

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.kinds import Kind
    from .access.node_store import NodeStore

RETRY = 0.25
"""Seconds before a failed claim is retried."""


class DurableCell(Cell):
    """One activation of a durable actor.

    Attributes:
        row: Its claim on its row.
        state: Its state, beside the last save.
        items: The row's items, which hold its stored collections, its outbox and its runs; None while it has none.
    """

    # Narrows the protocol that `Cell` declares. That is safe, because only `Transaction` assigns it.
    transaction: Transaction | None
    shared: SharedCommit | None

    __slots__ = (
        "_claimed",
        "_is_renewed",
        "_read_guard",
        "_upkeep",
        "is_dormant",
        "is_saving",
        "items",
        "outbox",
        "reminders",
        "row",
        "runs",
        "shared",
        "state",
        "store",
        "transaction",
    )

    def __init__(self, store: NodeStore, host: Host, kind: Kind, key: Any) -> None:
        """Make an empty cell."""
        super().__init__(host, kind, key)
        self.transaction = None  # pyright: ignore[reportIncompatibleVariableOverride]
        self.shared = None  # pyright: ignore[reportIncompatibleVariableOverride]
        self.store = store
        self.row = RowClaim(self)
        self.state = KeptState(self)
        self.reminders = Reminders(self, store.alarms)
        self.items: RowItems | None = None
        self.outbox: Outbox | None = None
        self.runs: Runs | None = None
        self.is_saving = self.is_dormant = self._is_renewed = False
        self._claimed: Claimed | None = None
        self._read_guard: ReadGuard | None = None
        self._upkeep: Upkeep | None = None

    # ---- beginning -------------------------------------------------------------------------------

    async def _prepare(self) -> bool:
        """Claim the row; return False if the actor cannot start now."""
        self.reminders.forget_ticks()
        self.row.is_stale = self._is_renewed = False
        self.store.post.runs.pop((self.kind, self.key), None)
        self.state, self.items, self.outbox, self.runs = KeptState(self), None, None, None
        if self.host.is_leaving and self.spawn_state is None and not self.queue:
            self.retire("leaving")  # only a reminder woke the actor; it stays in the store for the next owner
            return False
        try:
            self._claimed = await self.row.take()
        except (StoreError, ConfigError) as error:
            self.host.log.warning("a durable actor's row cannot be claimed", actor=self.name, error=str(error))
            what = f"{self.name} cannot be activated: {error.args[0]}"
            refusal: RingcastError = ConfigError(what)
            if isinstance(error, StoreError):
                refusal = self.failure(f"{what}. Nothing was done: the call can be made again", type(error))
                refusal.is_transient = True
            self.refuse_rest(lambda envelope: refusal)
            self.life.start_at(monotonic() + RETRY)
            return False
        return self._claimed is not None

    def _next_epoch(self) -> int:
        return self.row.version

    def create_context(self) -> DurableContext:
        """Create the object that implements the actor's `Context`."""
        return DurableContext(self)

    def _load_state(self, actor: Actor) -> None:
        claimed, self._claimed = self._claimed, None
        assert claimed is not None, "an actor is made after its row was claimed"
        load(self, cast("DurableActor[Any]", actor), claimed)
        if self.host.lifecycle.keeper.has_ended(self):
            self._stay_stopped()
        else:
            self.host.lifecycle.keeper.leave_to_row(self)
        if self.is_dormant and not self.reminders.known and not self.runs and not (self.items and self.items.has_work):
            self._woken_for_nothing()

    def _woken_for_nothing(self) -> None:
        """Deal with a row that was erased after the poll, or is due for an ``expire_after`` that is gone."""
        if self.row.is_new and not self.queue and not self.is_kept:
            self.retire("idle")
        elif self.row.is_stored and self.store.collector is not None and not self.kind.name.startswith(BUILT_IN):
            self.store.expiry.look(self.kind, self.key, is_due=False)

    def _stay_stopped(self) -> None:
        """Keep a stop in force that the row has missed, or that a poll has crossed: `on_start` might undo it."""
        is_unsaved = self.reminders.forget(KEEP_RUNNING)
        due = self.reminders.due()
        has_work = (due is not None and due <= self.host.dates.now()) or (self.items and self.items.has_work)
        has_work = has_work or bool(self.runs)
        if not self.queue and (is_unsaved or not has_work):
            self.is_dormant = True
            self.retire("idle")
        elif not is_unsaved:
            self.host.lifecycle.keeper.leave_to_row(self)

    def _stays_dormant(self) -> bool:
        if self.life.is_ending or self.is_kept:
            self.is_dormant = self.life.is_ending
            return self.is_dormant
        has_hook = self.kind.actor.cls.on_stop is not Actor.on_stop and not self.kind.name.startswith(BUILT_IN)
        is_plain = self.children is None and not self.kind.supervises and not self.runs
        self.is_dormant = has_hook and is_plain and not self.queue and self.items is not None and self.items.has_work
        return self.is_dormant

    async def _run_on_start(self, actor: Actor) -> None:
        turn = current_turn.get()
        assert turn is not None
        await transact(self, actor.on_start(), turn.envelope)
        self.state.started()

    async def _resume(self) -> None:
        if self.runs is not None:
            await self.runs.resume()

    # ---- turns -----------------------------------------------------------------------------------

    def run_now(self, envelope: Envelope, now: float) -> Any:
        """Start a turn inline like `Cell.run_now`, unless the state must first be loaded again or checked."""
        if self.row.is_stale or self.is_dormant or (self.state.has_unchecked_reads and not envelope.message.is_side):
            return NOT_NOW
        if self.host.turns_away is not None:  # `Host.admit` decides
            return NOT_NOW
        return super().run_now(envelope, now)

    def _note_miss(self) -> None:
        super()._note_miss()
        if self.is_saving:
            self.store.saves.missed()

    def _open_transaction(self, envelope: Envelope) -> Awaitable[Any]:
        if envelope.message.is_side:
            return self._run_handler(envelope)
        Transaction(self, envelope)
        return self.host.invoke(self, envelope)

    def _run_handler(self, envelope: Envelope) -> Awaitable[Any]:
        """Return the coroutine of a turn, with its transaction or its guard."""
        message, sink = envelope.message, envelope.sink
        if message.options.background:  # each step is noted like that of a task, in case it changes the state
            return GuardedCoroutine(super()._run_handler(envelope), self, is_writing=True)
        if not message.is_transaction:  # a built-in actor's lookup
            return super()._run_handler(envelope)
        if message.options.read_only:
            if self.kind.name.startswith(BUILT_IN):
                return super()._run_handler(envelope)
            return self.read_guard.run(super()._run_handler, envelope)
        if isinstance(sink, Delivery):
            return run_sent(self, sink, envelope)
        if self.reminders.ticks and (name := self.reminders.name_of(envelope)) is not None:
            return run_tick(self, name, envelope)
        if message.options.resumable:
            return self._call_run(envelope)
        if isinstance(sink, Remembered):
            return run_keyed(self, sink, envelope)
        return transact(self, super()._run_handler(envelope), envelope)

    run_transaction = _run_handler

    def may_share(self, envelope: Envelope) -> bool:
        """Return whether a message may share a commit. A reminder's tick has its own."""
        return envelope.message.is_shared and not (self.reminders.ticks and self.reminders.name_of(envelope))

    def _can_share(self, envelope: Envelope, following: Envelope) -> bool:
        return self.may_share(following) and self.may_share(envelope)

    async def _share(self, envelope: Envelope) -> bool:
        return await SharedCommit(self).run(envelope)

    async def _call_run(self, envelope: Envelope) -> Any:
        return await self.open_runs().call(envelope)

    def invoke(self, envelope: Envelope) -> Awaitable[Any]:
        """Return the work of a transaction: its handler, or for a resumable one the start of a run."""
        if envelope.message.options.resumable:
            return self.open_runs().begin(envelope)
        return self.host.invoke(self, envelope)

    def calls(self) -> list[Envelope]:
        """Return `Cell.calls`, and the asks that wait for a run."""
        return super().calls() if self.runs is None else [*super().calls(), *self.runs.waiting_asks()]

    def cancel_call(self, sink: Sink, number: int, expired: bool) -> bool:
        """Cancel a call like `Cell.cancel_call`. An ask that waits for a run only stops waiting."""
        if self.runs is not None and self.runs.askers.withdraw(sink, number, expired=expired):
            return True
        if not expired and isinstance(getattr(self.kind.actor.cls, "state", None), GuardedState):
            withdraw_early(self, sink, number)
        return super().cancel_call(sink, number, expired)

    def cancel_calls(self, message: Message, own: Envelope | None) -> int:
        """Cancel the running calls of a handler like `Cell.cancel_calls`, or its runs with the open transaction."""
        if not message.options.resumable:
            return super().cancel_calls(message, own)
        self.require_change(f"context.cancel(self.{message.name})")
        count = 0 if self.runs is None else self.runs.cancel(message, self.create_context().message_id)
        return count if self.outbox is None else count + self.outbox.cancel(message)

    def note_task_step(self) -> None:
        """Record that a task which a writing turn started is about to run."""
        if self.transaction is None or self.is_saving:
            self.state.note_task_step()
        elif open_transaction() is not self.transaction:
            is_own_block = self.requests and self.requests[0].task is asyncio.current_task()  # about to enter it
            self.transaction.has_company |= not is_own_block

    def is_in_transaction(self) -> bool:
        """Return whether the running code belongs to this actor's open transaction."""
        return self.transaction is not None and self.transaction is open_transaction()

    def is_in_plain_step(self) -> bool:
        """Return whether the running code is a step of a run that holds no turn."""
        turn = current_turn.get()
        if turn is None or not isinstance(turn.envelope.sink, Unanswered):
            return False
        return turn.envelope.message.options.background and not self.is_in_transaction()

    def require_transaction(self, what: str) -> Transaction:
        """Return the transaction of the running code, or raise `RuntimeError` about `what`."""
        if self.transaction is None or not self.is_in_transaction():
            refuse_between_steps(what)
            if self.is_in_plain_step():
                raise RuntimeError(f"{what} was called in a step of {self.name} that holds no turn: {IN_A_METHOD}")
            raise RuntimeError(
                f"{what} must be called during a handler or hook of {self.name} that is not read_only, or inside "
                f"`async with self.context.turn():`"
            )
        return self.transaction

    def require_change(self, what: str) -> None:
        """Raise `RuntimeError` unless a change of items that is made now would be saved."""
        is_own_save = self.is_saving and not (self.shared is not None and self.shared.writing)
        if self.require_transaction(what).is_over or is_own_save:
            raise RuntimeError(
                f"{what} was called while the turn of {self.name} is being saved: let the handler wait for this task, "
                f"or give the task a turn of its own with `async with self.context.turn():`"
            )

    # ---- the parts that are made when first needed -----------------------------------------------

    @property
    def upkeep(self) -> Upkeep:
        """Plans the turns that no message asks for."""
        if self._upkeep is None:
            self._upkeep = Upkeep(self)
        return self._upkeep

    @property
    def read_guard(self) -> ReadGuard:
        """Watches the `read_only` turns."""
        if self._read_guard is None:
            self._read_guard = ReadGuard(self)
        return self._read_guard

    def open_items(self) -> RowItems:
        """Return the row's items, or raise `ConfigError` if the store keeps none."""
        if self.items is None:
            self.items = RowItems(self.store, self.row.name, is_new=self.row.is_new)
        return self.items

    def collection(self, declared: Stored[Any]) -> object:
        """Return a stored collection; see `stored_list`."""
        self.state.note_collection_use()
        return open_collection(self, declared)

    def open_outbox(self) -> Outbox:
        """Return the outbox; see `open_items` for errors."""
        if self.outbox is None:
            self.outbox = Outbox(self, self.open_items())
        return self.outbox

    def open_runs(self) -> Runs:
        """Return the runs; see `open_items` for errors."""
        if self.runs is None:
            self.runs = Runs(self, self.open_items())
        return self.runs

    # ---- failing and ending ----------------------------------------------------------------------

    def failure(self, what: str, kind: type[StoreError] = StoreError, certainty: Certainty = NOT_SENT) -> StoreError:
        """Return an error about this actor's state."""
        return kind(what, certainty=certainty, actor=self.name, node=self.host.node_id)

    @property
    def is_sound(self) -> bool:
        """Whether the actor exists, and its state is known to match its row."""
        return self.actor is not None and not self.life.is_fenced and not self.row.is_stale

    @property
    def is_kept(self) -> bool:
        """Whether the actor keeps running; see `Cell.is_kept`."""
        return KEEP_RUNNING in self.reminders.known or super().is_kept

    @property
    def is_idle(self) -> bool:
        """Whether the cell has no work; see `Cell.is_idle`. Unsent messages are work, as are runs that do not rest."""
        if self.runs is not None and not self.runs.is_idle:
            return False
        return super().is_idle and not (self.items is not None and self.items.has_work)

    def raised(self, envelope: Envelope, error: BaseException) -> bool:
        """Handle a turn's error like `Cell.raised`, and end a stale activation so that the row is claimed again.

        For a keyed actor, being fenced does not count as a failure: it is reactivated without a backoff.
        """
        if not self.row.is_stale or self._is_renewed:
            return super().raised(envelope, error)
        sink = envelope.sink
        if self.spawn_state is not None:
            if not super().raised(envelope, error):
                self.host.failed(self, error, envelope)
            return True
        self.host.log.warning("an activation ends because another may own its row", actor=self.name, error=str(error))
        if sink is not None:
            sink.fail(envelope.number, error)
        else:
            self.host.dead_letter(self, envelope, str(error))
        self.retire("moved")
        return False

    def retire(self, reason: str) -> None:
        """End the activation like `Cell.retire`. It does not wait in line for its row any longer."""
        super().retire(reason)
        if self.row.is_claiming:
            self.store.claims.withdraw(self)

    def finishing_seconds(self) -> float:
        """Return for how long steps may finish after the actor has failed, or has lost track of its row."""
        life = self.life
        if self.runs is None or life.is_fenced or life.reason in STOPPED_REASONS:
            return 0.0
        return self.runs.finishing_seconds() if life.fault is not None or self.row.is_stale else 0.0

    def renew(self) -> None:
        """Have the actor made anew, without a further save, unless it is only starting."""
        if self.current is not None and self.current.message is self.kind.hooks["on_start"]:
            return
        self.row.is_stale = self._is_renewed = True
        if self.spawn_state is None:
            self.retire("moved")
        else:
            self.fail(self.failure(f"{self.name} cannot be rolled back in place, and must be made anew"))

    async def run_on_stop(self, actor: Actor, reason: str) -> None:
        """Run `on_stop` and save its changes, unless the actor has failed or the activation is stale."""
        if self.is_dormant:
            return
        if self.row.is_stale or reason == "failed":
            await actor.on_stop(reason)
            return
        turn = current_turn.get()
        assert turn is not None
        self.turn = turn.number
        await transact(self, actor.on_stop(reason), turn.envelope)

    async def save_leftovers(self) -> None:
        """Save a stray change and the end of deliveries, and leave the rest to the next activation."""
        if self.outbox is not None:
            self.outbox.withdraw_marks()
        try:
            await self._save_end_of_keeping()
            await self.upkeep.finish()
            if self.runs is not None:
                await self.runs.finish()
        finally:
            self._leave_work()  # `on_stop` may have added some

    async def _save_end_of_keeping(self) -> None:
        """Have the row of a stopped actor no longer start it. If that fails, its next activation here does it."""

        async def forget() -> None:
            self.reminders.forget(KEEP_RUNNING)

        if self.life.reason in STOPPED_REASONS:
            is_due = KEEP_RUNNING in self.reminders.known
        else:
            is_due = self.is_dormant and self.host.lifecycle.keeper.has_ended(self)
        if is_due and self.is_sound and self.life.fault is None:
            with contextlib.suppress(StoreError, CodecError, TypeError):
                await self.run_own_turn(forget)

    async def run_own_turn(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` as a transaction in the task that is ending the activation."""
        self.number = self.turn = self.number + 1
        envelope = Envelope(self.kind.hooks["on_stop"])
        current_turn.set(Turn(self, self.turn, envelope))
        await transact(self, work(), envelope)

    @property
    def can_end_at_once(self) -> bool:
        """Whether the activation has nothing to await; see `Cell.can_end_at_once`. Runs must be put away."""
        return super().can_end_at_once and not self.runs

    def refuse_rest(self, make: Callable[[Envelope], RingcastError], limit: int | None = None) -> None:
        """Fail waiting messages like `Mailbox.refuse_rest`. Reminder ticks are fired again later instead."""
        self.reminders.postpone(RETRY)
        super().refuse_rest(make, limit)

    def take_rest(self) -> list[Envelope]:
        """Remove and return the waiting messages, except reminder ticks, which the next owner fires."""
        self.reminders.forget_ticks()
        return super().take_rest()

    def cancel_timers(self) -> None:
        """Cancel the timers, and have the node reactivate the actor if a reminder is due soon."""
        super().cancel_timers()
        self.reminders.disarm()
        self._leave_work()
        if self.task is None and not self.row.is_stale and self.state.has_stray_change():  # no `save_leftovers` follows
            self.upkeep.report_loss("its activation has ended")

    def _leave_work(self) -> None:
        """Leave reminders, runs, unsent messages and garbage to the next activation."""
        due = self.reminders.due_again()
        if self._upkeep is not None:
            self._upkeep.cancel()
        if self.outbox is not None:
            self.outbox.close()
        if self.runs is not None:
            self.runs.close()
        if self.items is not None and (self.items.has_work or self.row.is_stale):
            due = time.time() + RETRY
        if self.runs is not None:
            other = math.inf if due is None else due
            due = min(other, max(self.runs.leave(other), time.time() + RETRY))
        if due is not None and self.spawn_state is None and not self.host.is_leaving:
            self.store.expect(self.kind, self.key, due)
        if self.row.version and not self.row.is_stored and self.store.collector is not None:
            self.store.collector.note_row(self.row.name, self.kind, self.key)

"""The cell of an actor whose turns are transactions: it claims the row, and runs each exclusive turn and hook as one.

`transaction` has the path of a turn. This file connects it to the cell's life, and `participant` to the features.

A failed claim fails the waiting calls and is retried with the next call, so a store outage ends no actor.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, TypeVar

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, Certainty, ConfigError, RingcastError, StoreError

from ....actors.actor import Actor
from ....actors.turn import IN_A_METHOD, Turn, current_turn, refuse_between_steps
from ...activation.cell import NOT_NOW, Cell
from ...activation.context.activation_context import open_transaction
from ...activation.messages.delivery import DeliveryAttempt, WorkflowSink
from ...activation.messages.envelope import Envelope
from ...activation.tasks.guarded_coroutine import GuardedCoroutine
from ...stores import Claimed
from ..rows.row_items import RowItems
from .maintenance import MaintenanceTurns
from .participant import DurableFeature, TurnParticipant
from .read_guard import ReadGuard
from .row_claim import RowClaim
from .shared_commit import SharedCommit
from .state_tracker import StateTracker
from .transaction import Transaction, transact

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...activation.placement.hosted_classes import HostedClass
    from ..access.node_store import NodeStore

P = TypeVar("P", bound=TurnParticipant)

CLAIM_RETRY_DELAY = 0.25
"""Seconds before a failed claim is retried."""


class TransactionalCell(Cell):
    """One activation of a durable actor, as far as its turns go.

    Attributes:
        row: Its claim on its row.
        state: Its state, beside the last save.
        items: The row's items; None while it has none.
        participants: Those who add to its writes, in the order of their stages.
        guard_start: A participant's check before an idle actor takes a message. It returns True if it has queued a turn
            that must come first, or has ended the activation.
        is_dormant: Whether the row's `due` has caused the activation, and `on_start` has not run.
    """

    # Narrows the protocol that `Cell` declares. That is safe, because only `Transaction` assigns it.
    transaction: Transaction | None
    shared: SharedCommit | None

    __slots__ = (
        "_claimed",
        "_is_renewed",
        "_maintenance",
        "_read_guard",
        "features",
        "guard_start",
        "is_dormant",
        "is_saving",
        "items",
        "participants",
        "row",
        "shared",
        "state",
        "store",
        "transaction",
    )

    def __init__(
        self, store: NodeStore, features: Sequence[DurableFeature], host: Host, kind: HostedClass, key: Any
    ) -> None:
        super().__init__(host, kind, key)
        self.transaction = None  # pyright: ignore[reportIncompatibleVariableOverride]
        self.shared = None  # pyright: ignore[reportIncompatibleVariableOverride]
        self.store, self.features = store, features
        self.row = RowClaim(self)
        self.state = StateTracker(self)
        self.items: RowItems | None = None
        self.participants: tuple[TurnParticipant, ...] = ()
        self.guard_start: Callable[[], bool] | None = None
        self.is_saving = self.is_dormant = self._is_renewed = False
        self._claimed: Claimed | None = None
        self._read_guard: ReadGuard | None = None
        self._maintenance: MaintenanceTurns | None = None

    # ---- participants ----------------------------------------------------------------------------

    def join(self, participant: P) -> P:
        """Have a participant take part in every transaction from now on, until the row is claimed again."""
        if all(one is not participant for one in self.participants):
            self.participants = tuple(sorted((*self.participants, participant), key=attrgetter("stage")))
        return participant

    def leave(self, participant: TurnParticipant) -> None:
        """Have a participant take no further part."""
        self.participants = tuple(one for one in self.participants if one is not participant)

    def participant(self, cls: type[P]) -> P | None:
        """Return the participant of a class, if one has joined."""
        for one in self.participants:
            if isinstance(one, cls):
                return one
        return None

    @property
    def must_wait(self) -> bool:
        """Whether the next save has to await a participant."""
        for one in self.participants:  # noqa: SIM110 - every saved call comes here
            if one.must_wait:
                return True
        return False

    # ---- beginning -------------------------------------------------------------------------------

    async def prepare_start(self) -> bool:
        """Claim the row; return False if the actor cannot start now."""
        self.row.is_stale = self._is_renewed = False
        self.state, self.items, self.participants = StateTracker(self), None, ()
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
            self.refuse_waiting(lambda envelope: refusal)
            self.life.start_at(monotonic() + CLAIM_RETRY_DELAY)
            return False
        return self._claimed is not None

    async def load(self, claimed: Claimed) -> Claimed | None:
        """Call `DurableFeature.load` of each feature."""
        for feature in self.features:
            if (loaded := await feature.load(self, claimed)) is None:
                return None
            claimed = loaded
        return claimed

    def next_epoch(self) -> int:
        return self.row.version

    async def run_on_start(self, actor: Actor) -> None:
        turn = current_turn.get()
        assert turn is not None
        await transact(self, actor.on_start(), turn.envelope)
        self.state.started()

    # ---- turns -----------------------------------------------------------------------------------

    def run_now(self, envelope: Envelope, now: float) -> Any:
        """Start a turn inline like `Cell.run_now`, unless the state must first be loaded again or checked."""
        if self.row.is_stale or self.is_dormant or (self.state.has_unchecked_reads and not envelope.message.is_side):
            return NOT_NOW
        if self.host.refuse_if_store_is_late is not None:  # `Host.admit` decides
            return NOT_NOW
        if self.guard_start is not None and self.guard_start():
            return NOT_NOW
        return super().run_now(envelope, now)

    def start(self) -> None:
        """Drain the mailbox like `Cell.start`, unless `guard_start` has seen to that."""
        if self.guard_start is None or not self.guard_start() or self.task is None:
            super().start()

    def record_missed_deadline(self) -> None:
        super().record_missed_deadline()
        if self.is_saving:
            self.store.saves.missed()

    def _open_transaction(self, envelope: Envelope) -> Awaitable[Any]:
        if envelope.message.is_side:
            return self.run_handler(envelope)
        Transaction(self, envelope)
        return self.host.invoke(self, envelope)

    def run_handler(self, envelope: Envelope) -> Awaitable[Any]:
        """Return the coroutine of a turn, with its transaction or its guard."""
        message, sink = envelope.message, envelope.sink
        if message.options.background:  # each step is noted like that of a task, in case it changes the state
            return GuardedCoroutine(super().run_handler(envelope), self, is_writing=True)
        if not message.is_transaction:  # a built-in actor's lookup
            return super().run_handler(envelope)
        if message.options.read_only:
            if not self.kind.traits.is_guarded:
                return super().run_handler(envelope)
            if message.streams and message.name in self.kind.actor.run_operations:  # it runs none of the actor's code
                return self.invoke(envelope)
            return self.read_guard.run(super().run_handler, envelope)
        if isinstance(sink, DeliveryAttempt) and not sink.sender:  # the work of `MaintenanceTurns.run`
            return _run_work(self, envelope)
        return self._recorded_turn(envelope) or transact(self, super().run_handler(envelope), envelope)

    run_transaction = run_handler

    def _recorded_turn(self, envelope: Envelope) -> Awaitable[Any] | None:
        """Return the coroutine of a turn that saves a record of its message, so that it takes effect once."""
        return None

    def invoke(self, envelope: Envelope) -> Awaitable[Any]:
        """Return the work of a transaction."""
        return self.host.invoke(self, envelope)

    @property
    def is_paced(self) -> bool:
        """Whether its saves are part of timed work, which the node slows down while the store is behind."""
        return False

    def may_share(self, envelope: Envelope) -> bool:
        """Return whether a message may share a commit."""
        return envelope.message.is_shared

    async def prefetch(self, envelopes: list[Envelope]) -> None:
        """Read at once what several turns that share a commit would each read. It may raise `StoreError`."""

    def can_share_commit(self, envelope: Envelope, following: Envelope) -> bool:
        return self.may_share(following) and self.may_share(envelope)

    async def run_shared_commit(self, envelope: Envelope) -> bool:
        return await SharedCommit(self).run(envelope)

    def record_task_step(self) -> None:
        """Record that a task which a writing turn started is about to run."""
        if self.transaction is None or self.is_saving:
            self.state.record_task_step()
        elif open_transaction() is not self.transaction:
            is_own_block = self.requests and self.requests[0].task is asyncio.current_task()  # about to enter it
            self.transaction.has_company |= not is_own_block

    def is_in_transaction(self) -> bool:
        """Return whether the running code belongs to this actor's open transaction."""
        return self.transaction is not None and self.transaction is open_transaction()

    def is_in_plain_step(self) -> bool:
        """Return whether the running code is a step of a run that holds no turn."""
        turn = current_turn.get()
        if turn is None or not isinstance(turn.envelope.sink, WorkflowSink):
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
    def maintenance(self) -> MaintenanceTurns:
        """Plans the turns that no message asks for."""
        if self._maintenance is None:
            self._maintenance = MaintenanceTurns(self)
        return self._maintenance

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

    # ---- failing and ending ----------------------------------------------------------------------

    def failure(self, what: str, kind: type[StoreError] = StoreError, certainty: Certainty = NOT_SENT) -> StoreError:
        """Return an error about this actor's state."""
        return kind(what, certainty=certainty, actor=self.name, node=self.host.node_id)

    @property
    def is_sound(self) -> bool:
        """Whether the actor exists, and its state is known to match its row."""
        return self.actor is not None and not self.life.is_fenced and not self.row.is_stale

    def report_error(self, envelope: Envelope, error: BaseException) -> bool:
        """Handle a turn's error like `Cell.report_error`, and end a stale activation so that the row is claimed again.

        For a keyed actor, being fenced does not count as a failure: it is reactivated without a backoff.
        """
        if not self.row.is_stale or self._is_renewed:
            return super().report_error(envelope, error)
        sink = envelope.sink
        if self.spawn_state is not None:
            if not super().report_error(envelope, error):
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

    async def run_own_turn(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work` as a transaction in the task that is ending the activation."""
        self.number = self.turn = self.number + 1
        envelope = Envelope(self.kind.hooks["on_stop"])
        current_turn.set(Turn(self, self.turn, envelope))
        await transact(self, work(), envelope)


async def _run_work(cell: TransactionalCell, envelope: Envelope) -> None:
    await transact(cell, envelope.args[0](), envelope)

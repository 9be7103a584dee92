"""`RunBinding`: the `RunHost` of a node, which binds the parts of an activation to one run."""

from __future__ import annotations

import asyncio
from contextlib import AbstractContextManager, suppress
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from ringcast.errors import StoreError

from ..replay.run_host import ExecutionHandover, RunHost
from .rounds import begin_round_in_memory, stage_continuation

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from ..actor_host import ActorHost
    from ..history.event_feed import EventFeed
    from ..history.records import RunExtras, StepRecord
    from ..replay.run_host import Change
    from .finisher import RunFinisher
    from .history_writer import HistoryWriter
    from .node_services import NodeServices
    from .run import WorkflowRun
    from .run_table import RunTable
    from .waiting_callers import WaitingCallers
    from .wakeup_planner import WakeupPlanner


class BoundRunner(Protocol):
    """The `WorkflowRunner` of the activation, which documents these members."""

    node: NodeServices
    cell: TransactionalCell
    actor: ActorHost
    table: RunTable
    writer: HistoryWriter
    wakeups: WakeupPlanner
    callers: WaitingCallers
    finisher: RunFinisher

    def block(self, run: WorkflowRun, reason: str) -> None:
        """Leave a run as it is stored, because the deployed code does not fit it."""
        ...

    def start_next_round(self, run: WorkflowRun) -> None:
        """Give a run a new execution after it has continued as new."""
        ...

    def restart(self, run: WorkflowRun) -> None:
        """Read a run's history again, and give it a new execution."""
        ...

    def release_streams(self) -> None:
        """End the streams of handles that would only keep the activation from ending."""
        ...


class RunBinding(RunHost):
    """One run, as one execution of it sees it. The base class documents each member."""

    __slots__ = ("_run", "_runner")

    def __init__(self, runner: BoundRunner, run: WorkflowRun) -> None:
        self._runner = runner
        self._run = run
        self.id = run.id
        self.records = run.records
        self.unsaved_steps = runner.node.unsaved_steps
        self.forces_replay = runner.node.replays

    @property
    def handover(self) -> ExecutionHandover:
        if self._run.handover is None:
            self._run.handover = ExecutionHandover()
        return self._run.handover

    @property
    def may_continue(self) -> bool:
        life = self._runner.cell.life
        if life.is_serving:
            return True
        # A caller without an idempotency key could not find its run again at the next activation. So a graceful end,
        # such as a move, lets that run continue, as it would let any other call finish.
        return life.is_graceful and self._runner.callers.would_lose_run(self._run)

    def allow_move(self, turn: int) -> None:
        cell = self._runner.cell
        lingering = cell.host.lingering
        # A run with such a caller would continue in the retiring actor, which would meanwhile answer nobody.
        if lingering and not self._runner.callers.would_lose_run(self._run):
            lingering.step_saved(cell, turn)

    # ---- the history ----

    @property
    def last_order(self) -> int:
        return self._run.last_order

    def save_soon(self, change: Change) -> None:
        self._runner.writer.save_soon(change, self._run)

    def save(self, change: Change) -> asyncio.Future[None]:
        return self._runner.writer.save(change, self._run)

    def stage_record(self, record: StepRecord, order: float | None = None) -> None:
        self._runner.table.stage_record(self._run, record, order)

    @property
    def extras(self) -> RunExtras:
        return self._run.extras

    def stage_extras(self, *, need: str | None = None, **changes: Any) -> None:
        self._runner.table.stage_extras(self._run, need=need, **changes)

    def record_key(self, name: str) -> str:
        return self._runner.table.record_key(self._run, name)

    # ---- emitted events ----

    @property
    def has_events(self) -> bool:
        return self._run.feed is not None or self._run.metadata.events > 0

    def feed(self) -> EventFeed:
        return self._run.open_feed(self._runner.actor)

    def emitted_items(self, step: str) -> list[bytes]:
        feed = self._run.feed
        return [] if feed is None or feed.log is None else feed.log.items_of(step)

    def release_streams(self) -> None:
        self._runner.release_streams()

    # ---- child workflows ----

    @property
    def can_be_woken_by_child(self) -> bool:
        return self._runner.node.parents.can_wake(self._runner.cell)

    def child_wakeup(self, record_key: str) -> AbstractContextManager[asyncio.Future[None]]:
        return self._runner.node.parents.listening(record_key)

    # ---- what the execution reports ----

    def began_waiting(self) -> None:
        self._runner.wakeups.run_began_waiting()

    def finish(self, result: Any, error: BaseException | None) -> None:
        self._runner.finisher.finish(self._run, result, error)

    def block(self, reason: str) -> None:
        self._runner.block(self._run, reason)

    def continue_as_new(self, call: bytes, delivered_until: float, *, is_cancellation_pending: bool) -> None:
        runner = self._runner
        run = self._run
        kept_from = run.extras.kept_from_event

        def start_if_saved(saved: asyncio.Future[None]) -> None:
            if not saved.cancelled():
                begin_round_in_memory(run, kept_from)
                runner.start_next_round(run)

        def save() -> None:
            stage = partial(stage_continuation, runner.table, run, call, delivered_until, is_cancellation_pending)
            self.save(stage).add_done_callback(start_if_saved, context=Context())

        async def load_events_and_save() -> None:
            with suppress(StoreError):  # then a later round drops the old events
                await self.feed().loaded()
            save()

        # Only the log of events tells whether old ones are to be dropped now.
        # The *events* are the items that steps emit for followers. The log is None until the stored ones are read.
        has_emitted = run.metadata.events > run.extras.round_first_event
        if has_emitted and self.feed().log is None:
            runner.actor.background(load_events_and_save())
        else:
            save()

    def restart(self) -> None:
        self._runner.restart(self._run)

    def is_first_warning(self, topic: str) -> bool:
        warned = self._runner.node.warned
        warning = (self._runner.cell.actor_class.name, topic)
        is_first = warning not in warned
        warned.add(warning)
        return is_first

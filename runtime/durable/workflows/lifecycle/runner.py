"""The runs of one activation: starts them, resumes them, and ends them.

A message to a resumable handler is a turn that only saves the call. The commit starts a `Execution`. Each
activation reads
all runs of its row and gives each a pass, and its messages wait until those are back at their conditions.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Collection, Iterator
from contextvars import Context
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CodecError, RunCancelled, StoreError

from .....actors.messages import Message
from .....actors.signatures import why_not_bound
from .....security.identity import Identity
from ....activation.delivery import Unanswered
from ....activation.envelope import Envelope
from ....flow.slices import TASK, Job
from ...outbox.batches import RECENT
from ...rows.printable import printable
from ...rows.row_items import AT_ONCE, RowItems
from ...turn.participant import Participant, Stage
from ..handles.description import describe
from ..handles.starter import RunStarter
from ..handles.streams import RunStreams
from ..history.keys import id_of
from ..history.records import CANCEL, Cancellation, RunHeader, StepStatus
from ..history.run_table import RunTable, WorkflowRun
from ..history.status import RunEvent, RunStatus
from ..replay.active_step import OPEN
from ..replay.execution import Execution
from ..replay.scheduler import REPLAY_TIMEOUT
from .failed_runs import FailedRuns
from .finisher import RunFinisher
from .history_writer import HistoryWriter
from .overlap_queues import OverlapQueues
from .waiting_callers import WaitingCallers
from .wakeup_planner import WakeupPlanner, idleness_of

if TYPE_CHECKING:
    from ....stores import Write
    from ...turn.cell import TransactionalCell
    from ..node_workflows import NodeWorkflows

LIVED = 120.0
"""Seconds after which a resumed run has shown that it was not the cause of earlier crashes."""


class WorkflowRunner(Participant):
    """The runs of one activation.

    Attributes:
        node: The parts that the runs of its node share.
        cell: The activation.
        table: The runs, and their unsaved changes.
        writer: Saves what the runs do.
        wakeups: Keeps the row's due time.
        callers: The asks that wait for the runs.
        queues: The runs that take turns.
        starter: Begins the runs.
        finisher: Ends the runs.
        streams: The handles that wait for the runs, or follow them.
    """

    stage = Stage.SCHEDULE

    def __init__(self, node: NodeWorkflows, cell: TransactionalCell, items: RowItems) -> None:
        """Start with no run."""
        self.node, self.cell, self.table = (
            node,
            cell,
            RunTable(items, node.index.id_of(cell.kind.actor), is_keyed=cell.spawn_state is None),
        )
        self.writer = HistoryWriter(cell, self.table, self._block_unwritable)
        self.queues = OverlapQueues(self.table, cell.kind.actor.messages, cell.host.dates.now)
        self.wakeups = WakeupPlanner(cell.host.loop, self.table, self.writer)
        self.callers = WaitingCallers(cell)
        self.finisher, self.starter, self.streams = RunFinisher(self), RunStarter(self), RunStreams(self)
        self.is_closed = False
        self._aside = FailedRuns(node, cell.kind, cell.key)
        self._delayed: set[WorkflowRun] = set()
        self._lived: asyncio.TimerHandle | None = None
        self._saved_state = b""

    def __len__(self) -> int:
        """Return the number of runs."""
        return len(self.table)

    # ---- the activation --------------------------------------------------------------------------

    async def load(self) -> None:
        """Read the stored runs."""
        await self.table.load()
        for run in self.table:
            self._note_trouble(run)
            self.finisher.note_loaded(run)
            if run.blocked_reason is not None:
                self._log_blocked(run)
        self.queues.load()
        if self.cell.is_dormant or not all(run.status in (RunStatus.WAITING, RunStatus.QUEUED) for run in self.table):
            self.wakeups.saved_due = AT_ONCE  # the row's `due` has caused this activation

    async def resume(self) -> None:
        """Give each loaded run a pass, after the actor's `on_start`. Return when messages may change the state."""
        cell, loaded = self.cell, [run for run in self.table if run.execution is None and run.stop_reason is None]
        for run in self.table:
            if run.stop_reason is not None and not self.table.is_listed(run):
                self.writer.add(partial(self.table.stage_metadata, run), run)

        def each() -> Job:
            for run in loaded:
                if not self.is_closed:
                    self._resume(run)
                yield TASK

        cell.host.run_in_slices(each())
        watching = [run for run in loaded if any(one.kind == "until" and one.is_open for one in run.records.values())]
        end, progress = 0.0, None
        while watching and cell.life.is_serving and cell.is_sound:
            run, cell.current = watching[-1], None
            if (reached := (run, run.execution and run.execution.scheduler.order.position)) != progress:
                end, progress = max(end, monotonic() + REPLAY_TIMEOUT * (not end or bool(reached[1]))), reached
            if cell.requests:
                await cell.lend()
                if cell.conditions is not None:
                    cell.conditions.check()
            elif self._is_catching_up(run) and monotonic() < end:
                await cell.sleep(0.01)
            else:
                watching.pop()

    def _is_catching_up(self, run: WorkflowRun) -> bool:
        if run.execution is not None:
            return run.execution.waits.is_catching_up
        return run in self.table and run.stop_reason is None and run not in self._delayed and not run.metadata.is_queued

    def _resume(self, run: WorkflowRun) -> None:
        host, table = self.cell.host, self.table
        if run.metadata.is_queued:
            self._hold(run)
            if self.queues.is_next(run):  # a release has changed its handler's option, or has ended the run before it
                self.writer.add(partial(table.stage_metadata, run, is_queued=False), run)
            return
        if run.status is RunStatus.WAITING:
            self._start(run)
            if not table.is_listed(run):
                self.writer.add(partial(table.stage_metadata, run), run)
            return
        has_survived = self.node.relay.survived.pop(run.id, run.header.crashes) < run.header.crashes

        def stage() -> None:
            if has_survived:
                table.stage(run, RunEvent.SURVIVED)
            table.stage(run, RunEvent.RESUMED)
            table.stage_metadata(run)
            self.queues.stage_next(run.header.method)
            kinds = {CANCEL if one.status == StepStatus.CANCELLED else one.kind for one in table.records(run)}
            if run.header.is_cancelled and CANCEL not in kinds:  # release 0.3 has cancelled it, and no step has raised
                table.stage_cancellation(run)

        def start(saved: asyncio.Future[None]) -> None:
            if run.header.error is not None:
                self.finisher.log_put_aside(run, None)
            elif not saved.cancelled():
                self._start(run)

        def count() -> None:
            self.writer.write(stage, run).add_done_callback(start, context=Context())

        if run.header.crashes - has_survived > 1:
            # Runs that only shared a crash drift apart, and record something before the guilty one ends the node again.
            self._delayed.add(run)
            host.loop.call_later(host.rng.uniform(0, 0.25 * 2**run.header.crashes), count, context=Context())
        else:
            count()
        self._lived = self._lived or host.loop.call_later(LIVED, self._forget_crashes, context=Context())

    def _forget_crashes(self) -> None:
        for run in self.table:
            if run.header.crashes:
                self.writer.add(partial(self.table.stage, run, RunEvent.LIVED), run)

    def _hold(self, run: WorkflowRun) -> None:
        """Let a queued run wait for its turn, or end it if it is cancelled."""
        run.is_held = True
        if run.is_withdrawn and (message := self.cell.kind.actor.messages.get(run.header.method)) is not None:
            what = f"{self.cell.name}.{message.name} was cancelled by its actor before it began"
            self.finisher.returned(run, None, self.cell.error(RunCancelled, message, what, MAYBE_EXECUTED))

    def _start(self, run: WorkflowRun) -> None:
        cell, method = self.cell, run.header.method
        if self.is_closed or run not in self.table or self.finisher.is_ending(run):
            return
        message = cell.kind.actor.messages.get(method)
        if message is None or not message.options.resumable:
            self.block(run, f"its handler is gone or not resumable; if it was renamed, add `{method} = new_name`")
            return
        try:
            args, kwargs, trace, caller = cell.store.codec.unpack_stored(run.call, spare=lambda parts: parts)
            args, kwargs = cell.store.codec.decoded_for(message.function, (args, kwargs), is_strict=True)
            if message.function is not None and (why := why_not_bound(message.function, len(args), *kwargs)):
                raise TypeError(why)
            if not isinstance(trace, str | None):
                raise TypeError("its stored call is damaged")
            sink = Unanswered(cell.host.node_id, run.id, caller and Identity(*caller), id_of(run.id, run.header.key))
        except Exception as error:  # a damaged call must cost no other run
            self.block(run, f"its arguments do not fit its handler: {error}")
            return
        run.execution = Execution(self, run, Envelope(message, args, kwargs, sink, trace=trace, cause=run.cause))
        run.execution.start()
        run.call, run.cause = b"", None

    def block(self, run: WorkflowRun, why: str) -> None:
        """Leave a run as it is stored, because this code does not fit it."""
        run.blocked_reason = printable(why)
        self._note_trouble(run)
        if run.execution is not None:
            run.execution.evict()
        self.writer.add(partial(self.table.stage, run, RunEvent.LIVED), None)
        self.writer.add(partial(self.table.stage_metadata, run), None)
        self._log_blocked(run)

    def _block_unwritable(self, run: WorkflowRun, error: Exception) -> None:
        self.block(run, f"what it has to record cannot be stored: {error!r:.300}")

    def _log_blocked(self, run: WorkflowRun) -> None:
        advice = f"it goes on with code that fits it; `ringcast state drop {run.id}` removes it"
        fields = {"actor": self.cell.name, "method": run.header.method, "id": run.id, "error": run.stop_reason}
        self.cell.host.log.error("a run cannot go on", **fields, advice=advice)

    @property
    def is_idle(self) -> bool:
        """Whether the actor may leave memory."""
        if self.wakeups.saved_due == AT_ONCE and not self._aside.aside:
            return False
        return self._may_leave and not any(map(self.callers.wait, self.table))

    @property
    def _may_leave(self) -> bool:
        resting = (run for run in self.table if run.stop_reason is None)
        return all(
            (run.header.is_suspended or run.metadata.is_queued) and idleness_of(run).may_leave for run in resting
        )

    def finishing_seconds(self) -> float:
        """Return for how long an activation that has failed should wait for the steps that run outside its turns."""
        seconds = 0.0
        for execution in (
            run.execution for run in self.table if run.execution is not None and not run.execution.is_evicted
        ):
            if any(step.is_outside and step.phase is OPEN for step in execution.steps.values()):
                seconds = max(seconds, self.cell.host.lifecycle.patience, execution.message.options.timeout or 0.0)
        return seconds

    def close(self) -> None:
        """Put the runs away, because the activation ends."""
        survived = self.node.relay.survived
        if self.is_closed:
            return
        self.is_closed = True
        self.writer.stop()
        self.wakeups.stop()
        if self._lived is not None:
            self._lived.cancel()
        for run in self.table:
            if run.execution is not None:
                run.execution.evict()
            if run.header.crashes:
                survived[run.id] = run.header.crashes - 1
                if len(survived) > RECENT:
                    survived.popitem(last=False)
        self.finisher.close()
        self.streams.release()

    def leave(self, due: float) -> float:
        """Return the Unix time at which a closed activation needs a successor, given that for its other work."""
        cell, wakeups = self.cell, self.wakeups
        is_idle = cell.life.reason == "idle" and cell.life.fault is None and not cell.row.is_stale
        if self._aside.aside and is_idle and self._may_leave and not wakeups.has_true_condition():
            due = min(due, *wakeups.deadlines(), math.inf)
            self._aside.close(due)
            return due
        self._aside.close(None)
        return min(due, wakeups.due)

    async def finish(self) -> None:
        """Settle the row, and take back the crashes that were counted, as the last thing that an activation does."""

        async def stage() -> None:
            for run in self.table:
                self.table.stage(run, RunEvent.SURVIVED)
            self.wakeups.stage()

        if self.table and self.cell.is_sound:
            with contextlib.suppress(StoreError, CodecError, TypeError):  # the row stays due
                await self.cell.run_own_turn(stage)

    # ---- for the transaction ---------------------------------------------------------------------

    def prepare(self) -> bool:
        """Return whether the running turn has anything to write about runs."""
        return self.table.has_changes

    def add_to(self, write: Write, state: bytes) -> Write:
        """List the runs, and make the row due when they need an activation. No poll wakes a spawned actor."""
        write = self.table.with_entries(write)
        if self.cell.spawn_state is not None:
            return write
        return write._replace(due=self.wakeups.due_in_row(write.due, self.cell.host.dates.now))

    def commit(self) -> None:
        """Record that the running turn was written, and act on that."""
        cell = self.cell
        self.wakeups.commit()
        for run, before in self.table.commit():
            self._follow(run, before)
        assert cell.transaction is not None
        if cell.conditions is not None and cell.transaction.runs_no_handler:
            cell.conditions.is_unchanged = cell.state.last_saved == self._saved_state
        self._saved_state = cell.state.last_saved

    def _follow(self, run: WorkflowRun, before: RunHeader | None) -> None:
        """Act on a run's saved head."""
        if run not in self.table:
            if run.execution is not None:
                run.execution.evict(has_ended=True)
            run.execution = None  # it refers back
        elif run.header.error is None and (before is None or before.error is not None or run.is_held):
            run.execution, run.is_held = None, False
            if run.metadata.is_queued:
                self._hold(run)
            elif run.call and (before is None or before.error is None):
                self._start(run)
            else:
                self.start_again(run)
        self.queues.note(run)
        self._note_trouble(run)
        if run.feed is not None:
            run.feed.wake()

    def roll_back(self) -> None:
        """See `RunTable.roll_back`."""
        self.table.roll_back()

    def draft(self) -> Any:
        """See `RunTable.draft`."""
        return self.table.draft()

    def restore(self, draft: Any) -> None:
        """See `RunTable.restore`."""
        self.table.restore(draft)

    # ---- asks and cancellations -------------------------------------------------------------------

    def waiting_asks(self) -> Iterator[Envelope]:
        """Yield the asks that wait for the end of a run."""
        for run in self.table:
            yield from self.callers.waiting(run)

    def cancel(self, message: Message, own: str | None, *, children: bool) -> int:
        """Cancel a handler's runs with the open transaction, except that of the step `own`; return their number."""
        messages, count = self.cell.kind.actor.messages, 0
        for run in self.table:
            known, is_own = messages.get(run.header.method), run.execution is not None and run.execution.has_step(own)
            if known and known.function is message.function and self.table.header(run) and not is_own:
                self.table.stage_cancellation(run, Cancellation(children=True) if children else None)
                count += 1
                if run.header.error is not None:  # release 0.3 left such a run alone, and did not count it
                    what = "a failed run is cancelled too, so a retry would only let it compensate"
                    self.cell.host.log.warning(what, actor=self.cell.name, method=message.name, id=run.id)
        return count

    # ---- for operators ---------------------------------------------------------------------------

    def _note_trouble(self, run: WorkflowRun) -> None:
        if not self.is_closed:
            self._aside.note(run, self.cell.name, is_stored=run in self.table)

    def describe(self, limit: int) -> list[dict[str, Any]]:
        """Describe the oldest runs, also with the steps that they are calling."""

        def described(run: WorkflowRun) -> dict[str, Any]:
            steps = {} if run.execution is None else run.execution.steps
            calling = {name: step.calling for name, step in steps.items() if step.calling and not step.record.is_parked}
            found = describe(run.id, run.header, run.records.values(), calling, run.metadata)
            return found | {"status": run.status.value, "error": run.stop_reason}

        return list(map(described, islice(self.table, limit)))

    def stage_verdict(self, ids: Collection[str] | None, *, is_retry: bool) -> list[WorkflowRun]:
        """Have the open transaction resume failed runs, or remove those and blocked ones. Return the runs."""
        if self.is_closed:
            raise self.cell.failure("its activation has ended; try again")
        troubled = [run for run in self.table if run.stop_reason is not None and (ids is None or run.id in ids)]
        chosen = [run for run in troubled if not is_retry or run.blocked_reason is None]
        for run in chosen:
            self.stage_retry(run) if is_retry else self.finisher.stage_drop(run)
        return chosen

    def stage_retry(self, run: WorkflowRun) -> None:
        """Have the open transaction resume a failed run, behind the others in its line."""
        self.queues.stage_return(run)
        self.table.stage_metadata(run, failed=())
        self.table.stage(run, RunEvent.RETRIED)

    def start_again(self, run: WorkflowRun) -> None:
        """Give a run another pass. Its results have left memory, so they are read again."""
        run.execution = None
        self.cell.host.background(self._start_again(run))

    async def _start_again(self, run: WorkflowRun) -> None:
        try:
            order = None
            while order != run.order:  # a cancellation may be saved meanwhile
                order = run.order
                await self.table.reload(run)
        except StoreError:
            self.cell.retire("moved")  # the next activation reads them
        else:
            self._start(run)

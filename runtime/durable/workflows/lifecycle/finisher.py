"""`RunFinisher`: what becomes of a run whose handler has returned or raised, and of those who wait for it.

Its outcome goes to the asks that wait, and is stored under its idempotency key, in the write that deletes the run. A
failure that no caller is there for is *put aside* instead: the run stays for an ask with its key, or an operator.
Each failure is logged, because an answer can still be lost. The same write moves a run into the `archive` if its
handler has ``keep``, or if it was started for a handle or has emitted.

A run whose handler has returned is done, also if its result cannot be stored. An error is then stored in its place.
"""

from __future__ import annotations

import asyncio
import contextlib
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.delays import delays
from ringcast.errors import MAYBE_EXECUTED, CallError, CodecError, RunCancelled, StoreError, Unreachable

from .....actors.messages import RunOptions, run_options
from ....activation.idempotency import KEEP, Remembered
from ...turn.keyed_calls import stored_result
from ...turn.step_receipts import StepAsk, parking, stage_receipt
from ...turn.stored_errors import leaves, mark_final, stored_error, unstored_result
from ..history.archive import RunOutcome, stage_kept
from ..history.records import StepStatus, as_text, for_retry, keys_of, to_value
from ..history.run_table import WorkflowRun, stored_runs
from ..history.status import RunEvent, RunStatus, end_of
from ..steps.children import parent_in

if TYPE_CHECKING:
    from .runner import WorkflowRunner

PARK_AFTER = 1.0
"""Seconds for which a parent waits for the answer of a new child, before it is told to wait for a wake-up."""

PARENT_TIMEOUT = 5.0
"""Seconds that a failed child waits for the ask of the parent that it has woken, before it is put aside."""

FAILED_KEPT = 50
"""The most steps whose failures a failed run still shows, although a retry would repeat them."""


class RunFinisher:
    """Ends the runs of one activation."""

    def __init__(self, runner: WorkflowRunner) -> None:
        """Start with no run."""
        self._runner, self._cell, self._table, self._callers = runner, runner.cell, runner.table, runner.callers
        self._owed: set[WorkflowRun] = set()
        """The runs that may have promised their parents a wake-up."""
        self._ending: dict[WorkflowRun, asyncio.Event] = {}
        """The runs whose handlers have ended. The event says that a parent has asked since."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._parking: dict[WorkflowRun, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    # ---- parents ---------------------------------------------------------------------------------

    def note_loaded(self, run: WorkflowRun) -> None:
        """Note a run that an earlier activation has begun."""
        if (parent := parent_in(run.records)) is not None and parent.may_park:
            self._owed.add(run)

    def note_parent(self, run: WorkflowRun, *, is_new: bool) -> None:
        """Note that a step of another run has begun to wait for this one."""
        if run in self._ending:
            self._ending[run].set()
        elif not is_new:
            self._park(run)
        else:
            self._parking[run] = None
            self._timer = self._timer or self._cell.host.loop.call_later(PARK_AFTER, self._park_all, context=Context())

    def _park_all(self) -> None:
        runs, self._parking, self._timer = self._parking, {}, None
        for run in runs:
            self._park(run)

    def _park(self, run: WorkflowRun) -> None:
        cell, parent = self._cell, parent_in(run.records)
        if run in self._ending or cell.spawn_state is not None or not self._runner.node.parents.is_agreed:
            return
        for asker in self._callers.waiting(run):
            step = StepAsk.of(asker)  # one that has only joined the run would not be woken
            if step is not None and step.may_park and parent and step[:2] == parent[:2] and asker.sink is not None:
                self._owed.add(run)
                self._callers.remove(run, asker)
                asker.sink.fail(asker.number, parking(cell, asker))

    async def _wake_and_end(self, run: WorkflowRun, parent: StepAsk, value: Any, error: BaseException | None) -> None:
        has_asked = self._ending[run]
        if await self._runner.node.parents.wake(parent, self._cell.name) and error is not None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(has_asked.wait(), PARENT_TIMEOUT)
        self._owed.discard(run)
        self._end(run, value, error)

    # ---- the end ---------------------------------------------------------------------------------

    def returned(self, run: WorkflowRun, value: Any, error: BaseException | None) -> None:
        """End a run whose handler has returned or raised, or put it aside if nobody would learn of its failure."""
        if run in self._ending:
            return
        self._ending[run] = asyncio.Event()
        self._parking.pop(run, None)
        if run in self._owed and run.header.failure is None and (parent := parent_in(run.records)) is not None:
            self._tasks.add(task := self._cell.host.background(self._wake_and_end(run, parent, value, error)))
            task.add_done_callback(self._tasks.discard)
        else:
            self._end(run, value, error)

    def is_ending(self, run: WorkflowRun) -> bool:
        """Return whether a run's handler has ended, and that is not saved yet."""
        return run in self._ending

    def _end(self, run: WorkflowRun, value: Any, error: BaseException | None) -> None:
        cell, header, store, seconds = self._cell, run.header, self._cell.store, self._seconds_kept(run)
        if error is None:
            ending = RunOutcome(RunStatus.DONE.value, self._result_to_store(run, value), None, None)
        else:
            is_cancellation = all(isinstance(leaf, RunCancelled) for leaf in leaves(error))
            failure = header.failure or stored_error(
                mark_final(error), cell.host.node_id, store.codec, store.max_state_bytes
            )
            status = end_of(header, has_raised=True, is_cancellation=is_cancellation)
            if status is RunStatus.FAILED:
                if not self._callers.would_hear(run):
                    self._put_aside(run, failure, error)
                    return
                fields = {"actor": cell.name, "method": header.method, "id": run.id, "error": as_text(failure)}
                cell.host.log.warning("a run has failed, and its caller is told", **fields)
            ending = RunOutcome(status.value, failure, as_text(failure), None)
        if seconds and (self._options(run).keep or ending.status == RunStatus.FAILED):
            self._tasks.add(task := cell.host.background(self._end_whole(run, value, error, ending)))
            task.add_done_callback(self._tasks.discard)
        else:
            self._save_end(run, value, error, ending)

    def _result_to_store(self, run: WorkflowRun, value: Any) -> bytes | list[Any]:
        """Return the `RunOutcome.outcome` of a result. If that cannot be stored, set `WorkflowRun.unstored`."""
        cell, store, is_kept = self._cell, self._cell.store, bool(self._seconds_kept(run))
        if not (is_kept or keys_of(run.header, self._table.metadata(run))):
            return b""
        try:
            packed = store.codec.pack([value])
        except CodecError:
            reason = "it cannot be encoded"
            detail = str(store.codec.explain(value, "result"))
        else:
            if not is_kept or len(packed) <= store.max_state_bytes:  # the reply to a key has no limit
                return packed
            reason = "it is too large"
            most = f"NodeConfig(max_state_bytes={store.max_state_bytes}) is the most"
            detail = f"it takes {len(packed)} bytes, and {most}. Return its location instead"
        run.unstored = unstored_result(f"{cell.name}.{run.header.method}", reason, detail)
        fields = {"actor": cell.name, "method": run.header.method, "id": run.id, "reason": detail}
        cell.host.log.warning("a run has completed, but its result cannot be stored", **fields)
        return stored_error(run.unstored, cell.host.node_id, store.codec, store.max_state_bytes)

    def _options(self, run: WorkflowRun) -> RunOptions:
        return run_options(self._cell.kind.actor.messages.get(run.header.method))

    def _seconds_kept(self, run: WorkflowRun) -> float | None:
        has_events = run.metadata.events or (run.feed is not None and run.feed.log is not None and run.feed.log.events)
        return self._options(run).keep or (KEEP if self._table.metadata(run).is_started or has_events else None)

    async def _end_whole(self, run: WorkflowRun, value: Any, error: BaseException | None, ending: RunOutcome) -> None:
        """End a run that an operator may retry. Its arguments and results have left memory, so they are read again."""
        for pause in delays(0.05, 2.0):
            with contextlib.suppress(StoreError):
                stored = await stored_runs(self._cell.open_items(), run.id)
                self._save_end(run, value, error, ending._replace(stored=stored[0] if stored else None))
                return
            await asyncio.sleep(pause)

    def _save_end(self, run: WorkflowRun, value: Any, error: BaseException | None, ending: RunOutcome) -> None:
        cell, table, header, seconds = self._cell, self._table, run.header, self._seconds_kept(run)
        outcome = (value,) if isinstance(ending.outcome, bytes) else (None, ending.outcome, ending.status)
        replies = [
            stored_result(cell, header.method, key, arguments, *outcome, seconds=min(seconds or KEEP, KEEP))
            for key, arguments in keys_of(header, table.metadata(run)).items()  # a call may be joining it
        ]

        def stage() -> None:
            assert cell.transaction is not None
            if table.header(run) is None:
                return
            cell.transaction.replies += tuple(replies)
            if header.key is not None and (parent := parent_in(run.records)) is not None:
                stage_receipt(cell, parent, header.key, replies[-1].reply)
            if seconds:
                if error is not None and ending.status == RunStatus.FAILED:
                    self._stage_for_retry(run, error)
                table.stage_events(run)
                stage_kept(table, run, ending, cell.host.dates.latest(), seconds)
            table.stage_end(run, is_kept=bool(seconds))
            self._runner.queues.stage_next(header.method)

        self._runner.writer.write(stage, run).add_done_callback(
            partial(self._answer, run, value, error), context=Context()
        )

    def _stage_for_retry(self, run: WorkflowRun, error: BaseException) -> None:
        """Have a retry repeat the steps that have ended a run, and remember how they had ended; see `for_retry`."""
        table, execution = self._table, run.execution
        if run.header.failure is not None or execution is None:
            return
        records = {record.name: record for record in table.records(run)}
        changes = for_retry(records.values(), execution.built_on, execution.steps_behind(error))
        for name, record in changes.items():
            table.stage_removal(run, name) if record is None else table.stage_record(run, record)
        failed = [records[name] for name in changes if records[name].status == StepStatus.FAILED][:FAILED_KEPT]
        brief = (one._replace(outcome=[one.outcome[0], one.outcome[1][:500], "", None]) for one in failed)
        table.stage_metadata(run, failed=tuple(map(to_value, brief)))

    def _answer(self, run: WorkflowRun, value: Any, error: BaseException | None, saved: object = None) -> None:
        if run not in self._table:
            self._ending.pop(run, None)
            self._owed.discard(run)
            self._callers.answer(run, value, None if error is None else mark_final(error))
            self._fail_actor(error)

    def _fail_actor(self, error: BaseException | None) -> None:
        if error is not None and not self._runner.is_closed and isinstance(error, self._cell.kind.actor.failures):
            self._cell.fail(error)

    def _put_aside(self, run: WorkflowRun, failure: list[Any], error: BaseException) -> None:
        """Keep a failed run for an operator."""
        table, execution = self._table, run.execution
        if run.header.failure is not None or execution is None:  # it is put aside already
            self._ending.pop(run, None)
            self._callers.answer(run, None, mark_final(error))
            return

        def stage() -> None:
            self._stage_for_retry(run, error)
            table.stage_events(run)
            table.stage(run, RunEvent.RAISED, as_text(failure), failure)
            self._runner.queues.stage_next(run.header.method)

        def report(saved: asyncio.Future[None]) -> None:
            if saved.cancelled():
                return
            del self._ending[run]
            if self._callers.would_hear(run):  # an ask with its key has come meanwhile
                self.returned(run, None, error)
                return
            self.log_put_aside(run, error)
            self._callers.answer(run, None, error)  # a caller that is only cut off may still get it
            self._fail_actor(error)

        self._runner.writer.write(stage, run).add_done_callback(report, context=Context())

    def log_put_aside(self, run: WorkflowRun, error: BaseException | None) -> None:
        """Tell operators of a run that is put aside."""
        advice = f"`ringcast state retry {run.id}` resumes it, and `ringcast state drop` removes it"
        fields = {"actor": self._cell.name, "method": run.header.method, "id": run.id, "error": run.stop_reason}
        self._cell.host.log.error("a run is put aside", **fields, advice=advice, exc_info=error)

    def stage_drop(self, run: WorkflowRun) -> None:
        """Have the open transaction remove a run for an operator."""
        cell = self._cell
        what = f"{cell.name}.{run.header.method} was dropped by an operator"

        def tell() -> None:
            self._runner.node.parents.wake_soon(run.records, cell.name)
            self._answer(run, None, CallError(what, certainty=MAYBE_EXECUTED, actor=cell.name))

        assert cell.transaction is not None
        self._table.stage_end(run)
        self._runner.queues.stage_next(run.header.method)
        cell.transaction.keep(tell)

    def close(self) -> None:
        """End with the activation. Asks with a key look for their runs at the next one."""
        cell = self._cell
        for task in self._tasks:
            task.cancel()
        if self._timer is not None:
            self._timer.cancel()
        has_next = not cell.host.is_leaving or cell.host.lifecycle.has_successors()
        is_deleted = cell.life.reason == "stopped" and cell.row.name in cell.store.held_rows
        for run in self._table:
            for asker in list(self._callers.waiting(run)):
                assert asker.sink is not None
                if is_deleted:  # at the next activation it would start the run anew
                    what = f"{cell.name}.{run.header.method} was stopped, because its actor is being deleted"
                    asker.sink.fail(
                        asker.number, mark_final(cell.error(RunCancelled, asker.message, what, MAYBE_EXECUTED))
                    )
                elif isinstance(asker.sink, Remembered) and has_next:
                    cell.put_back(asker)
                else:
                    what = (
                        f"{cell.name}.{run.header.method} goes on elsewhere or later, because its "
                        f"activation has ended. "
                        f"Another ask would start a second run, unless both have one idempotency key"
                    )
                    asker.sink.fail(asker.number, cell.error(Unreachable, asker.message, what, MAYBE_EXECUTED))
            self._callers.take(run)

"""`Endings`: what becomes of a run whose handler has returned or raised, and of those who wait for it.

Its outcome goes to the asks that wait, and is stored under its idempotency key, in the write that deletes the run. A
failure that no caller is there for is *put aside* instead: the run stays for an ask with its key, or an operator.
Each failure is logged, because an answer can still be lost.
"""

from __future__ import annotations

import asyncio
import contextlib
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, CallError, CodecError, RunCancelled, Unreachable

from ...activation.idempotency import Remembered
from .failures import leaves, mark_final, stored_error
from .keyed_calls import stored_failure, stored_result
from .parents import parent_in
from .records import as_text, for_retry
from .status import Event, RunStatus, end_of
from .step_asks import StepAsk, parking, stage_receipt
from .table import Run

if TYPE_CHECKING:
    from .runs import Runs

PARK_AFTER = 1.0
"""Seconds for which a parent waits for the answer of a new child, before it is told to wait for a wake-up."""

PARENT_PATIENCE = 5.0
"""Seconds that a failed child waits for the ask of the parent that it has woken, before it is put aside."""


class Endings:
    """Ends the runs of one activation."""

    def __init__(self, runs: Runs) -> None:
        """Start with no run."""
        self._runs, self._cell, self._table, self._askers = runs, runs.cell, runs.table, runs.askers
        self._owed: set[Run] = set()
        """The runs that may have promised their parents a wake-up."""
        self._ending: dict[Run, asyncio.Event] = {}
        """The runs whose handlers have ended. The event says that a parent has asked since."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._parking: dict[Run, None] = {}
        self._timer: asyncio.TimerHandle | None = None

    # ---- parents ---------------------------------------------------------------------------------

    def note_loaded(self, run: Run) -> None:
        """Note a run that an earlier activation has begun."""
        if (parent := parent_in(run.records)) is not None and parent.may_park:
            self._owed.add(run)

    def note_parent(self, run: Run, *, is_new: bool) -> None:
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

    def _park(self, run: Run) -> None:
        cell = self._cell
        if run in self._ending or cell.spawn_state is not None or not self._runs.node.parents.is_agreed:
            return
        for asker in self._askers.waiting(run):
            if (step := StepAsk.of(asker)) is not None and step.may_park and asker.sink is not None:
                self._owed.add(run)
                self._askers.remove(run, asker)
                asker.sink.fail(asker.number, parking(cell, asker))

    async def _wake_and_end(self, run: Run, parent: StepAsk, value: Any, error: BaseException | None) -> None:
        has_asked = self._ending[run]
        if await self._runs.node.parents.wake(parent, self._cell.name) and error is not None:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(has_asked.wait(), PARENT_PATIENCE)
        self._owed.discard(run)
        self._end(run, value, error)

    # ---- the end ---------------------------------------------------------------------------------

    def returned(self, run: Run, value: Any, error: BaseException | None) -> None:
        """End a run whose handler has returned or raised, or put it aside if nobody would learn of its failure."""
        if run in self._ending:
            return
        self._ending[run] = asyncio.Event()
        self._parking.pop(run, None)
        if run in self._owed and run.head.failure is None and (parent := parent_in(run.records)) is not None:
            self._tasks.add(task := self._cell.host.background(self._wake_and_end(run, parent, value, error)))
            task.add_done_callback(self._tasks.discard)
        else:
            self._end(run, value, error)

    def _end(self, run: Run, value: Any, error: BaseException | None) -> None:
        cell, head, reply = self._cell, run.head, None
        if error is None and head.key is not None:
            try:
                reply = stored_result(cell, head.method, head.key, head.arguments, value)
            except CodecError as unstorable:
                error = CodecError(f"{cell.name}.{head.method}: its result cannot be stored with its key: {unstorable}")
        if error is not None:
            store, is_cancellation = cell.store, all(isinstance(leaf, RunCancelled) for leaf in leaves(error))
            failure = head.failure or stored_error(
                mark_final(error), cell.host.node_id, store.codec, store.max_state_bytes
            )
            if end_of(head, has_raised=True, is_cancellation=is_cancellation) is RunStatus.FAILED:
                if not self._askers.would_hear(run):
                    self._put_aside(run, failure, error)
                    return
                fields = {"actor": cell.name, "method": head.method, "id": run.id, "error": as_text(failure)}
                cell.host.log.warning("a run has failed, and its caller is told", **fields)
            reply = None if head.key is None else stored_failure(cell, head.method, head.key, head.arguments, failure)

        def stage() -> None:
            assert cell.transaction is not None
            if reply is not None and self._table.head(run) is not None:
                cell.transaction.replies += (reply,)
                if head.key is not None and (parent := parent_in(run.records)) is not None:
                    stage_receipt(cell, parent, head.key, reply.reply)
            self._table.stage_end(run)

        self._runs.journal.write(stage, run).add_done_callback(
            partial(self._answer, run, value, error), context=Context()
        )

    def _answer(self, run: Run, value: Any, error: BaseException | None, saved: object = None) -> None:
        if run not in self._table:
            self._ending.pop(run, None)
            self._owed.discard(run)
            self._askers.answer(run, value, None if error is None else mark_final(error))
            self._fail_actor(error)

    def _fail_actor(self, error: BaseException | None) -> None:
        if error is not None and not self._runs.is_closed and isinstance(error, self._cell.kind.actor.failures):
            self._cell.fail(error)

    def _put_aside(self, run: Run, failure: list[Any], error: BaseException) -> None:
        """Keep a failed run for an operator. A retry repeats the steps that have ended it; see `for_retry`."""
        table, of = self._table, run.current
        if run.head.failure is not None or of is None:  # it is put aside already
            self._ending.pop(run, None)
            self._askers.answer(run, None, mark_final(error))
            return
        blamed = of.steps_behind(error)

        def stage() -> None:
            for name, record in for_retry(table.records(run), of.built_on, blamed).items():
                table.stage_removal(run, name) if record is None else table.stage_record(run, record)
            table.stage(run, Event.RAISED, as_text(failure), failure)

        def report(saved: asyncio.Future[None]) -> None:
            if saved.cancelled():
                return
            del self._ending[run]
            if self._askers.would_hear(run):  # an ask with its key has come meanwhile
                self.returned(run, None, error)
                return
            self.log_put_aside(run, error)
            self._askers.answer(run, None, error)  # a caller that is only cut off may still get it
            self._fail_actor(error)

        self._runs.journal.write(stage, run).add_done_callback(report, context=Context())

    def log_put_aside(self, run: Run, error: BaseException | None) -> None:
        """Tell operators of a run that is put aside."""
        advice = f"`ringcast state retry {run.id}` resumes it, and `ringcast state drop` removes it"
        fields = {"actor": self._cell.name, "method": run.head.method, "id": run.id, "error": run.trouble}
        self._cell.host.log.error("a run is put aside", **fields, advice=advice, exc_info=error)

    def stage_drop(self, run: Run) -> None:
        """Have the open transaction remove a run for an operator."""
        cell = self._cell
        what = f"{cell.name}.{run.head.method} was dropped by an operator"

        def tell() -> None:
            self._runs.node.parents.wake_soon(run.records, cell.name)
            self._answer(run, None, CallError(what, certainty=MAYBE_EXECUTED, actor=cell.name))

        assert cell.transaction is not None
        self._table.stage_end(run)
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
            for asker in list(self._askers.waiting(run)):
                assert asker.sink is not None
                if is_deleted:  # at the next activation it would start the run anew
                    what = f"{cell.name}.{run.head.method} was stopped, because its actor is being deleted"
                    asker.sink.fail(
                        asker.number, mark_final(cell.error(RunCancelled, asker.message, what, MAYBE_EXECUTED))
                    )
                elif isinstance(asker.sink, Remembered) and has_next:
                    cell.put_back(asker)
                else:
                    what = (
                        f"{cell.name}.{run.head.method} goes on elsewhere or later, because its activation has ended. "
                        f"Another ask would start a second run, unless both have one idempotency key"
                    )
                    asker.sink.fail(asker.number, cell.error(Unreachable, asker.message, what, MAYBE_EXECUTED))
            self._askers.take(run)

"""The runs of one activation: starts them, resumes them, and ends them.

A message to a resumable handler is a turn that only saves the call. The commit starts a `Pass`. Each activation reads
all runs of its row and gives each a pass.

A run may end the process that runs it. So one that is resumed without having rested is first saved as *lost* once more,
and its next record takes that back.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Collection, Iterator
from contextvars import Context
from dataclasses import astuple
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import (
    MAYBE_EXECUTED,
    CallError,
    CodecError,
    MailboxFull,
    RunCancelled,
    StoreError,
    Unreachable,
    WrongArguments,
)

from ....actors.messages import Message
from ....actors.signatures import why_not_bound
from ....security.identity import Identity
from ...activation.context import caller_of
from ...activation.delivery import Unanswered
from ...activation.envelope import ClientSink, Envelope, Sink
from ...activation.idempotency import Remembered
from ...activation.outcomes import timed_out
from ...flow.slices import TASK, Job
from ..post import RECENT
from ..recorded_turns import require_retry, stored_failure, stored_reply, stored_result
from ..row_items import AT_ONCE, RowItems
from ..transaction import transact
from .failures import raised_again, stored_error
from .journal import Journal
from .records import Head, as_text, describe, for_retry
from .settling import Settling
from .steps import Pass
from .table import Run, RunTable

if TYPE_CHECKING:
    from ..durable_cell import DurableCell

RUNS_MAX = 10_000
"""The most runs of one actor. While it is active, all are in memory."""

LOST_TRIES = 5
"""How often in a row a process may end during a run, without a record in between, before the run is put aside."""


class Runs:
    """The runs of one activation.

    Attributes:
        cell: The activation.
        table: The runs, and their unsaved changes.
        journal: Saves what the runs do.
        settling: Keeps the row's due time.
    """

    def __init__(self, cell: DurableCell, items: RowItems) -> None:
        """Start with no run."""
        self.cell, self.table, self.journal = cell, RunTable(items), Journal(cell)
        self.settling = Settling(cell.host.loop, self.table, self.journal)
        self._troubled: dict[Run, None] = {}
        self._saved_state = b""
        self._is_closed = False

    def __len__(self) -> int:
        """Return the number of runs."""
        return len(self.table)

    # ---- the activation --------------------------------------------------------------------------

    async def load(self) -> None:
        """Read the stored runs."""
        await self.table.load()
        for run in self.table:
            self._note_trouble(run)
        if self.cell.is_dormant or not all(run.head.is_resting for run in self.table):
            self.settling.saved_due = AT_ONCE  # the row's `due` has caused this activation

    def resume(self) -> None:
        """Give each loaded run a pass, after the actor's `on_start`."""

        def each(runs: list[Run]) -> Job:
            for run in runs:
                if run.head.error is None and not self._is_closed:
                    self._resume(run)
                yield TASK

        self.cell.host.run_in_slices(each([run for run in self.table if run.current is None]))

    def _resume(self, run: Run) -> None:
        host = self.cell.host
        if run.head.is_resting:
            self._start(run)
            return
        lost = min(run.head.lost, self.cell.store.post.survived.pop(run.id, run.head.lost))
        if lost >= LOST_TRIES:
            self._put_aside(run, f"its node has ended during {lost} tries in a row: does it crash the process?")
            return

        def mark() -> None:
            saved = self.journal.write(partial(self.table.stage, run, lost=lost + 1))
            saved.add_done_callback(lambda _: self._start(run), context=Context())

        # Runs that only shared a crash drift apart, and record something before the guilty one ends the node again.
        host.loop.call_later(host.rng.uniform(0, 0.25 * 2**lost) if lost else 0, mark, context=Context())

    def _start(self, run: Run) -> None:
        cell, method = self.cell, run.head.method
        if self._is_closed or run not in self.table:
            return
        message = cell.kind.actor.messages.get(method)
        if message is None or not message.options.resumable:
            self.hold(run, f"its handler is gone or not resumable; if it was renamed, add `{method} = new_name`")
            return
        try:
            args, kwargs, trace, caller = cell.store.codec.unpack_stored(run.call, spare=lambda parts: parts)
            args, kwargs = cell.store.codec.decoded_for(message.function, (args, kwargs), is_strict=True)
            if message.function is not None and (why := why_not_bound(message.function, len(args), *kwargs)):
                raise TypeError(why)
        except (CodecError, TypeError, ValueError) as error:
            self.hold(run, f"its arguments do not fit its handler: {error}")
            return
        sink = Unanswered(cell.host.node_id, run.id, caller and Identity(*caller))
        run.current = Pass(self, run, Envelope(message, args, kwargs, sink, trace=trace, cause=run.cause))
        run.current.start()
        run.cause = None

    def hold(self, run: Run, why: str) -> None:
        """Leave a run as it is stored, because this code does not fit it."""
        run.held = why
        self._note_trouble(run)
        if run.current is not None:
            run.current.put_away()
        self.journal.write(partial(self.table.stage, run, lost=0))
        advice = f"it goes on with code that fits it; `ringcast state drop {run.id}` removes it"
        self.cell.host.log.error("a run cannot go on", **self._fields(run), advice=advice)

    @property
    def is_idle(self) -> bool:
        """Whether the actor may leave memory."""
        return self.settling.saved_due != AT_ONCE and all(run.is_resting and not run.is_awaited for run in self.table)

    def close(self) -> None:
        """Put the runs away, because the activation ends. Asks with a key look for them at the next one."""
        cell, post = self.cell, self.cell.store.post
        if self._is_closed:
            return
        self._is_closed = True
        self.journal.stop()
        self.settling.stop()
        post.runs.pop(self, None)
        has_next = not cell.host.is_leaving or cell.host.lifecycle.has_successors()
        is_deleted = cell.life.reason == "stopped" and cell.row.name in cell.store.held_rows
        for run in self.table:
            if run.current is not None:
                run.current.put_away()
            if run.head.lost:
                post.survived[run.id] = run.head.lost - 1
                if len(post.survived) > RECENT:
                    post.survived.popitem(last=False)
            for asker in run.askers if run.is_awaited else ():
                if is_deleted and asker.sink is not None:  # at the next activation it would start the run anew
                    what = f"{cell.name}.{run.head.method} was stopped, because its actor is being deleted"
                    asker.sink.fail(asker.number, cell.error(RunCancelled, asker.message, what, MAYBE_EXECUTED))
                elif isinstance(asker.sink, Remembered) and has_next:
                    cell.put_back(asker)
                elif asker.sink is not None:
                    what = (
                        f"{cell.name}.{run.head.method} goes on elsewhere or later, because its activation has ended. "
                        f"Another ask would start a second run, unless both have one idempotency key"
                    )
                    asker.sink.fail(asker.number, cell.error(Unreachable, asker.message, what, MAYBE_EXECUTED))
            run.askers = []

    async def finish(self) -> None:
        """Settle the row, and take back what counts as lost, as the last thing that an activation does."""

        async def stage() -> None:
            for run in self.table:
                if run.head.lost and run.head.error is None:
                    self.table.stage(run, lost=run.head.lost - 1)
            self.settling.stage()

        if self.table and self.cell.is_sound:
            with contextlib.suppress(StoreError, CodecError, TypeError):  # the row stays due
                await self.cell.run_own_turn(stage)

    # ---- for the transaction ---------------------------------------------------------------------

    @property
    def has_changes(self) -> bool:
        """Whether the running turn has anything to write about runs."""
        return self.table.has_changes

    @property
    def due(self) -> float:
        """See `Settling.due`."""
        return self.settling.due

    def due_in_row(self) -> float:
        """See `Settling.due_in_row`."""
        return self.settling.due_in_row()

    def commit(self) -> None:
        """Record that the running turn was written, and act on that."""
        cell, settling = self.cell, self.settling
        settling.saved_due = settling.due_in_row()
        for run, before in self.table.commit():
            self._follow(run, before)
        if settling.saved_due == AT_ONCE:
            settling.look_soon()
        assert cell.transaction is not None
        if cell.conditions is not None and cell.transaction.runs_no_handler:
            cell.conditions.is_unchanged = cell.state.last_saved == self._saved_state
        self._saved_state = cell.state.last_saved

    def _follow(self, run: Run, before: Head | None) -> None:
        """Act on a run's saved head."""
        if run not in self.table:
            if run.current is not None:
                run.current.put_away()
            run.current = None  # it refers back
        elif before is None:
            self._start(run)
        elif before.error is not None and run.head.error is None:
            self.cell.host.background(self._start_again(run))
        elif run.head.is_cancelled and not before.is_cancelled and run.current is not None:
            run.current.interrupt()
        self._note_trouble(run)

    def roll_back(self) -> None:
        """See `RunTable.roll_back`."""
        self.table.roll_back()

    def draft(self) -> Any:
        """See `RunTable.draft`."""
        return self.table.draft()

    def restore(self, draft: Any) -> None:
        """See `RunTable.restore`."""
        self.table.restore(draft)

    # ---- starting, joining and cancelling --------------------------------------------------------

    async def call(self, envelope: Envelope) -> Any:
        """Run the turn of an ask or a tell: start its run or find it, and let an ask wait for the end."""
        cell, sink, method, run = self.cell, envelope.sink, envelope.message.name, None
        if isinstance(sink, Remembered):
            if (run := self.table.with_key(method, sink.key)) is not None:
                require_retry(cell, run.head.arguments, sink, envelope)
            elif (found := await stored_reply(cell, sink, envelope)) is not None:
                return found[0]
        run = run or await transact(cell, self.begin(envelope), envelope)
        if sink is not None and envelope.deadline != math.inf and not (isinstance(sink, ClientSink) and sink.is_told):
            if isinstance(sink, Remembered):
                sink.forget()  # each further ask comes here, with its own deadline
            run.askers = [*(run.askers if run.is_awaited else ()), envelope.copy()]
            envelope.sink = None
            if run.head.failure is not None:
                self.returned(run, None, raised_again(run.head.failure, cell.store.codec))
        return None

    async def begin(self, envelope: Envelope) -> Run:
        """Add a new run to the open transaction."""
        cell, message, sink = self.cell, envelope.message, envelope.sink
        args, kwargs, codec, what = (
            envelope.args,
            envelope.kwargs or {},
            cell.store.codec,
            f"{cell.name}.{message.name}",
        )
        if message.function is not None and (why := why_not_bound(message.function, len(args), *kwargs)):
            raise cell.error(WrongArguments, message, f"{what}: {why}")
        if len(self.table) >= RUNS_MAX:
            full = f"{what} was not begun: the actor has {RUNS_MAX:,} runs, which is the most; use more actors"
            raise cell.error(MailboxFull, message, full)
        if not (self.table or cell.store.is_readable(cell.row.name)):  # no node could wake the actor
            raise cell.error(WrongArguments, message, f"{what}: its key is too long for runs; use a digest of it")
        caller = caller_of(envelope)
        try:
            call = codec.pack([list(args), kwargs, envelope.trace, caller and astuple(caller)])
        except CodecError:
            why = f"{what} was not begun, because its call cannot be stored: {codec.explain_arguments(args, kwargs)}"
            raise cell.error(WrongArguments, message, why) from None
        if len(call) > (most := cell.store.max_state_bytes):
            size = f"its arguments take {len(call)} bytes, and NodeConfig(max_state_bytes={most}) is the most"
            raise cell.error(WrongArguments, message, f"{what} was not begun: {size}; pass their location instead")
        key, arguments = (sink.key, sink.arguments) if isinstance(sink, Remembered) else (None, None)
        run = Run(os.urandom(16).hex(), Head(message.name, cell.host.dates.now(), key, arguments), call)
        run.cause = envelope.cause
        self.table.stage_new(run)
        return run

    def waiting_asks(self) -> Iterator[Envelope]:
        """Yield the asks that wait for the end of a run."""
        for run in self.table:
            yield from run.askers if run.is_awaited else ()

    def withdraw(self, sink: Sink, number: int, *, expired: bool) -> bool:
        """End the wait of an ask, but not its run. Return whether it was found."""
        for run in self.table:
            for asker in run.askers:
                waiting = asker.sink.waiting() if isinstance(asker.sink, Remembered) else [(asker.sink, asker.number)]
                if waiting == [(sink, number)]:
                    run.askers.remove(asker)
                    if expired:
                        place = f"running on node {self.cell.host.node_id}, where its run goes on"
                        sink.fail(number, timed_out(self.cell, asker.message, MAYBE_EXECUTED, place))
                    return True
        return False

    def cancel(self, message: Message, own: str | None) -> int:
        """Cancel a handler's runs with the open transaction, except that of the step `own`; return their number."""
        messages, count = self.cell.kind.actor.messages, 0
        for run in self.table:
            head, known = self.table.head(run), messages.get(run.head.method)
            is_own = run.current is not None and run.current.has_step(own)
            if (
                head
                and known
                and known.function is message.function
                and not (head.is_cancelled or head.error or is_own)
            ):
                self.table.stage(run, is_cancelled=True, is_resting=False)
                count += 1
        return count

    # ---- ending ----------------------------------------------------------------------------------

    def returned(self, run: Run, value: Any, error: BaseException | None) -> None:
        """End a run whose handler has returned or raised, or put it aside if nobody would learn of its failure."""
        cell, head, reply = self.cell, run.head, None
        if error is None and head.key is not None:
            try:
                reply = stored_result(cell, head.method, head.key, head.arguments, value)
            except CodecError as unstorable:
                error = CodecError(f"{cell.name}.{head.method}: its result cannot be stored with its key: {unstorable}")
        if error is not None:
            failure = head.failure or stored_error(error, cell.host.node_id, cell.store.codec)
            if not (run.is_awaited or (head.is_cancelled and _is_cancellation(error))):
                self._put_aside(run, as_text(failure), failure, error)
                return
            reply = None if head.key is None else stored_failure(cell, head.method, head.key, head.arguments, failure)

        def stage() -> None:
            assert cell.transaction is not None
            if reply is not None and self.table.head(run) is not None:
                cell.transaction.replies += (reply,)
            self.table.stage_end(run)

        self.journal.write(stage).add_done_callback(partial(self._answer, run, value, error), context=Context())

    def _answer(self, run: Run, value: Any, error: BaseException | None, saved: object = None) -> None:
        if run not in self.table:
            askers, run.askers = run.askers, []
            for asker in askers:
                assert asker.sink is not None
                asker.sink.reply(asker.number, value) if error is None else asker.sink.fail(asker.number, error)
            self._fail_actor(error)

    def _fail_actor(self, error: BaseException | None) -> None:
        if error is not None and not self._is_closed and isinstance(error, self.cell.kind.actor.failures):
            self.cell.fail(error)

    def _put_aside(
        self, run: Run, why: str, failure: list[Any] | None = None, error: BaseException | None = None
    ) -> None:
        """Keep a failed run for an operator. A retry repeats the steps that have ended it; see `for_retry`."""
        raised = run.current.raised if run.current else {}
        failed = {name for name, its in raised.items() if any(its is one for one in (error, *_leaves(error)))}

        def stage() -> None:
            for name, record in for_retry(self.table.records(run), failed).items():
                self.table.stage_removal(run, name) if record is None else self.table.stage_record(run, record)
            self.table.stage(run, error=why, failure=failure, lost=0)

        def report(saved: asyncio.Future[None]) -> None:
            if saved.cancelled():
                return
            if error is not None and run.is_awaited:  # an ask with its key has come meanwhile
                self.returned(run, None, error)
                return
            advice = f"`ringcast state retry {run.id}` resumes it, and `ringcast state drop` removes it"
            self.cell.host.log.error("a run is put aside", **self._fields(run), advice=advice, exc_info=error)
            self._fail_actor(error)

        self.journal.write(stage).add_done_callback(report, context=Context())

    # ---- for operators ---------------------------------------------------------------------------

    def _note_trouble(self, run: Run) -> None:
        if run.trouble is not None and run in self.table:
            self._troubled[run] = None
        else:
            self._troubled.pop(run, None)
        if self._troubled and not self._is_closed:
            self.cell.store.post.runs[self] = None
        else:
            self.cell.store.post.runs.pop(self, None)

    def _fields(self, run: Run) -> dict[str, Any]:
        return {"actor": self.cell.name, "method": run.head.method, "id": run.id, "error": run.trouble}

    @property
    def aside(self) -> Collection[Run]:
        """The runs that do not go on by themselves."""
        return self._troubled.keys()

    def troubles(self) -> Iterator[dict[str, Any]]:
        """Describe those runs as `Outbox.troubles` describes messages."""
        for run in self._troubled:
            shown = {"target": self.cell.name, "is_put_aside": True, "is_run": True, "tries": 1, "waiting": 0}
            yield self._fields(run) | shown

    def describe(self, limit: int) -> list[dict[str, Any]]:
        """Describe the oldest runs, also with the steps that they are calling."""
        return [
            describe(run.id, run.head, run.records.values(), run.current.calling if run.current else None)
            | {"error": run.trouble}
            for run in islice(self.table, limit)
        ]

    def holds(self, ids: Collection[str] | None) -> bool:
        """Return whether `resolve` may find anything."""
        return any(ids is None or run.id in ids for run in self._troubled)

    async def resolve(self, ids: Collection[str] | None, *, is_retry: bool) -> tuple[list[str], str | None]:
        """Resume or remove runs that are put aside, by default all. Return their ids, or why that was not saved."""
        chosen: list[Run] = []

        async def stage() -> None:
            if self._is_closed:
                raise self.cell.failure("its activation has ended; try again")
            chosen[:] = [
                run for run in self._troubled if (ids is None or run.id in ids) and not (is_retry and run.held)
            ]
            for run in chosen:
                self.table.stage(run, error=None, failure=None, is_resting=False) if is_retry else self.table.stage_end(
                    run
                )

        if (error := await self.cell.upkeep.run(stage)) is not None:
            return [], f"{self.cell.name}: {error}"
        for run in () if is_retry else chosen:
            what = f"{self.cell.name}.{run.head.method} was dropped by an operator"
            self._answer(run, None, CallError(what, certainty=MAYBE_EXECUTED, actor=self.cell.name))
        return [run.id for run in chosen], None

    async def _start_again(self, run: Run) -> None:
        """Resume a run that was put aside. Its results have left memory, so they are read again."""
        try:
            await self.table.reload(run)
        except StoreError:
            self.cell.retire("moved")  # the next activation reads them
        else:
            self._start(run)


def _leaves(error: BaseException | None) -> list[BaseException]:
    """Return the exceptions in a group, or else the one."""
    if isinstance(error, BaseExceptionGroup):
        parts = cast("BaseExceptionGroup[BaseException]", error).exceptions
        return [leaf for part in parts for leaf in _leaves(part)]
    return [] if error is None else [error]


def _is_cancellation(error: BaseException) -> bool:
    return all(isinstance(leaf, RunCancelled) for leaf in _leaves(error))

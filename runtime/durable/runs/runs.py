"""The runs of one activation: starts them, resumes them, and ends them.

A message to a resumable handler is a turn that only saves the call. The commit starts a `Pass`. Each activation reads
all runs of its row and gives each a pass, so only the row's `due` says when an inactive actor is needed:

* Every write of a row with runs makes it due at once, since a run may be under way, or a condition may have come true.
* When all runs have rested for a while, one further write *settles* the row: it is due at their first deadline.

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
from dataclasses import astuple, dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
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
from ...codec.exceptions import error_from_wire, error_to_wire
from ...flow.slices import TASK, Job
from ..post import RECENT
from ..recorded_turns import require_retry, stored_failure, stored_reply, stored_result
from ..row_items import AT_ONCE, PAGE, RUNS, Extent, RowItems
from ..transaction import transact
from .journal import Journal
from .records import Head, Record, StoredRun, as_text, describe, read_runs, step_id, to_value
from .steps import QUIET, Pass

if TYPE_CHECKING:
    from ..durable_cell import DurableCell

RUNS_MAX = 10_000
"""The most runs of one actor. While it is active, all are in memory."""

LOST_TRIES = 5
"""How often in a row a process may end during a run, without a record in between, before the run is put aside."""

SETTLE = 2 * QUIET
"""Seconds between two looks for runs that have come to rest."""


@dataclass(slots=True, eq=False)
class Run:
    """One call of a resumable handler.

    Attributes:
        id: Names it for good.
        head: Its condition as of the last write.
        call: Its encoded arguments, trace field and caller.
        records: Its steps by name, as of the last write. Results are dropped once the handler has them.
        cause: For the span of its first pass; see `Envelope.cause`.
        askers: The asks that wait for its end.
        current: Its pass in this activation.
        held: Why this node's code cannot go on with it. Another release may, so that is not saved.
    """

    id: str
    head: Head
    call: bytes
    records: dict[str, Record] = field(default_factory=dict[str, Record])
    cause: object = None
    askers: list[Envelope] = field(default_factory=list[Envelope])
    current: Pass | None = None
    held: str | None = None
    order: int = 0

    @property
    def is_awaited(self) -> bool:
        """Whether a caller still waits for it."""
        now = monotonic()
        self.askers = [asker for asker in self.askers if asker.deadline > now]
        return bool(self.askers)

    @property
    def is_resting(self) -> bool:
        """Whether it only waits."""
        return self.current is not None and self.current.is_resting and self.trouble is None

    @property
    def trouble(self) -> str | None:
        """Why it does not go on."""
        return self.head.error or self.held


class Runs:
    """The runs of one activation.

    Attributes:
        cell: The activation.
        journal: Saves what the runs do.
    """

    def __init__(self, cell: DurableCell, items: RowItems) -> None:
        """Start with no run."""
        self.cell, self.journal, self._items = cell, Journal(cell), items
        self._prefix = (items.committed.get(RUNS) or Extent.new("p")).prefix
        self._runs: dict[str, Run] = {}
        self._by_key: dict[tuple[str, str], Run] = {}
        self._troubled: dict[Run, None] = {}
        self._heads: dict[Run, Head | None] = {}
        """The running turn's changes; None ends a run."""
        self._records: list[tuple[Run, str, Record | None]] = []
        self._settled_at: float | None = None
        """The due time that the running turn gives the row, if it settles that."""
        self._due = math.inf
        """The runs' share in the row's `due`, as far as this activation has written or read that."""
        self._saved_state = b""
        self._timer: asyncio.TimerHandle | None = None
        self._is_closed = False

    def __len__(self) -> int:
        """Return the number of runs."""
        return len(self._runs)

    # ---- the activation --------------------------------------------------------------------------

    async def load(self) -> None:
        """Read the stored runs."""
        for stored in await stored_runs(self._items):
            run = Run(stored.id, stored.head, stored.call, stored.records)
            run.order = max((record.order for record in run.records.values()), default=0)
            self._add(run)
        if self.cell.is_dormant or not all(run.head.is_resting for run in self._runs.values()):
            self._due = AT_ONCE  # the row's `due` has caused this activation

    def resume(self) -> None:
        """Give each loaded run a pass, after the actor's `on_start`."""

        def each(runs: list[Run]) -> Job:
            for run in runs:
                if run.head.error is None and not self._is_closed:
                    self._resume(run)
                yield TASK

        self.cell.host.run_in_slices(each([run for run in self._runs.values() if run.current is None]))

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
            saved = self.journal.write(partial(self._stage, run, lost=lost + 1))
            saved.add_done_callback(lambda _: self._start(run), context=Context())

        # Runs that only shared a crash drift apart, and record something before the guilty one ends the node again.
        host.loop.call_later(host.rng.uniform(0, 0.25 * 2**lost) if lost else 0, mark, context=Context())

    def _start(self, run: Run) -> None:
        cell, method = self.cell, run.head.method
        if self._is_closed or run.id not in self._runs:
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
        self.journal.write(partial(self._stage, run, lost=0))
        advice = f"it goes on with code that fits it; `ringcast state drop {run.id}` removes it"
        self.cell.host.log.error("a run cannot go on", **self._fields(run), advice=advice)

    @property
    def is_idle(self) -> bool:
        """Whether the actor may leave memory."""
        return self._due != AT_ONCE and all(run.is_resting and not run.is_awaited for run in self._runs.values())

    def close(self) -> None:
        """Put the runs away, because the activation ends. Asks with a key look for them at the next one."""
        cell, post = self.cell, self.cell.store.post
        if self._is_closed:
            return
        self._is_closed = True
        self.journal.stop()
        if self._timer is not None:
            self._timer.cancel()
        post.runs.pop(self, None)
        has_next = not cell.host.is_leaving or cell.host.lifecycle.has_successors()
        for run in self._runs.values():
            if run.current is not None:
                run.current.put_away()
            if run.head.lost:
                post.survived[run.id] = run.head.lost - 1
                if len(post.survived) > RECENT:
                    post.survived.popitem(last=False)
            for asker in run.askers if run.is_awaited else ():
                if isinstance(asker.sink, Remembered) and has_next:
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
            for run in self._runs.values():
                if run.head.lost and run.head.error is None:
                    self._stage(run, lost=run.head.lost - 1)
            self._settle()

        if self._runs and self.cell.is_sound:
            with contextlib.suppress(StoreError, CodecError, TypeError):  # the row stays due
                await self.cell.run_own_turn(stage)

    # ---- the row's due time ----------------------------------------------------------------------

    @property
    def due(self) -> float:
        """The Unix time at which the runs need an activation, or infinity."""
        return min([self._due, *self._deadlines()]) if self._runs else math.inf

    def due_in_row(self) -> float:
        """Return the runs' share in the `due` of the next write."""
        if RUNS not in self._items.extents:
            return math.inf
        return AT_ONCE if self._settled_at is None else self._settled_at

    def settle_soon(self) -> None:
        """Look for runs that rest, a little later."""
        if self._timer is None and not self._is_closed:
            self._timer = self.cell.host.loop.call_later(SETTLE, self._look, context=Context())

    def _look(self) -> None:
        self._timer = None
        resting = [run for run in self._runs.values() if run.is_resting]
        is_settling = len(resting) == len(self._runs) and self._due == AT_ONCE
        if resting and (is_settling or not all(run.head.is_resting for run in resting)):
            self.journal.write(self._settle)
        if any(
            run.current and run.current.waits and not run.trouble and not run.is_resting for run in self._runs.values()
        ):
            self.settle_soon()

    def _settle(self) -> None:
        resting = [run for run in self._runs.values() if run.is_resting]
        for run in resting:
            if not run.head.is_resting:
                self._stage(run, is_resting=True, lost=0)
        if len(resting) == len(self._runs) and self._due == AT_ONCE and not self._has_true_condition():
            self._settled_at = min(self._deadlines(), default=math.inf)

    def _waits(self) -> Iterator[Any]:
        return (wait for run in self._runs.values() if run.current for wait in run.current.waits.values())

    def _deadlines(self) -> Iterator[float]:
        return (due for due, _ in self._waits() if due is not None)

    def _has_true_condition(self) -> bool:
        try:
            return any(condition is not None and condition() for _, condition in self._waits())
        except Exception:  # which ends its wait too
            return True

    # ---- the transaction -------------------------------------------------------------------------

    @property
    def has_changes(self) -> bool:
        """Whether the running turn has anything to write about runs."""
        return self._settled_at is not None or bool(self._heads or self._records)

    def _set(self, key: str, value: bytes | None, runs: int = 0) -> None:
        """Change an item, and the number of runs."""
        items = self._items
        items.changes[self._prefix + key] = value
        _, _, count, largest = items.extents.get(RUNS) or Extent(self._prefix)
        if runs or len(value or b"") > largest:
            items.resize(RUNS, Extent(self._prefix, 0, count + runs, max(largest, len(value or b""))))

    def _head(self, run: Run) -> Head | None:
        """Return a run's head as the running turn sees it; None if the run has ended."""
        return self._heads.get(run, run.head if run.id in self._runs else None)

    def _stage(self, run: Run, **changes: Any) -> None:
        if (head := self._head(run)) is not None and (new := head._replace(**changes)) != head:
            self._heads[run] = new
            self._set(run.id, to_value(new))

    def stage_record(self, run: Run, record: Record) -> None:
        """Add a step's record to the open transaction."""
        if (head := self._head(run)) is None:
            return
        run.order += 1
        record, self._settled_at = record._replace(order=run.order), None
        self._records.append((run, record.name, record))
        self._set(f"{run.id}:{step_id(run.id, record.name)}", to_value(record))
        if head.is_resting or (head.lost and not record.is_open):
            self._stage(run, is_resting=False, lost=0)

    def _stage_end(self, run: Run) -> None:
        if self._head(run) is None:
            return
        self._heads[run] = None
        names = {*run.records, *(name for its, name, _ in self._records if its is run)}
        largest = self._items.extents[RUNS].largest
        self._set(run.id, None, -1)
        if len(names) > PAGE:
            self._items.discard(self._prefix + run.id, f"{self._prefix}{run.id};", largest)
        else:
            for key in ("", *(step_id(run.id, name) for name in names)):
                self._set(f"{run.id}:{key}", None)

    def commit(self) -> None:
        """Record that the running turn was written, and act on that."""
        cell, heads, records = self.cell, self._heads, self._records
        self._due = self.due_in_row()
        self.roll_back()
        for run, name, record in records:
            if record is None:
                del run.records[name]
            else:
                run.records[name] = record
        for run, head in heads.items():
            self._follow(run, head)
        if self._due == AT_ONCE:
            self.settle_soon()
        assert cell.transaction is not None
        if cell.conditions is not None and cell.transaction.runs_no_handler:
            cell.conditions.is_unchanged = cell.state.last_saved == self._saved_state
        self._saved_state = cell.state.last_saved

    def _follow(self, run: Run, head: Head | None) -> None:
        """Act on a run's saved head."""
        if head is None:
            del self._runs[run.id]
            self._by_key.pop((run.head.method, run.head.key or ""), None)
            if run.current is not None:
                run.current.put_away()
            run.current = None  # it refers back
        else:
            before, run.head = run.head, head
            if run.id not in self._runs:
                self._add(run)
                self._start(run)
            elif before.error is not None and head.error is None:
                self.cell.host.background(self._start_again(run))
            elif head.is_cancelled and not before.is_cancelled and run.current is not None:
                run.current.interrupt()
        self._note_trouble(run)

    def roll_back(self) -> None:
        """Forget the changes since the last write."""
        self._heads, self._records, self._settled_at = {}, [], None

    def draft(self) -> Any:
        """Return a copy of what handlers have changed since the last write, for `restore`."""
        return dict(self._heads)

    def restore(self, draft: Any) -> None:
        """Replace those changes by a `draft`, or by none."""
        self._heads = dict(draft or {})

    def _add(self, run: Run) -> None:
        self._runs[run.id] = run
        if run.head.key is not None:
            self._by_key[run.head.method, run.head.key] = run
        self._note_trouble(run)

    # ---- starting, joining and cancelling --------------------------------------------------------

    async def call(self, envelope: Envelope) -> Any:
        """Run the turn of an ask or a tell: start its run or find it, and let an ask wait for the end."""
        cell, sink, method, run = self.cell, envelope.sink, envelope.message.name, None
        if isinstance(sink, Remembered):
            if (run := self._by_key.get((method, sink.key))) is not None:
                require_retry(cell, run.head.arguments, sink, envelope)
            elif (found := await stored_reply(cell, sink, envelope)) is not None:
                return found[0]
        run = run or await transact(cell, self.begin(envelope), envelope)
        if sink is not None and envelope.deadline != math.inf and not (isinstance(sink, ClientSink) and sink.is_told):
            if isinstance(sink, Remembered):
                sink.forget()  # each further ask comes here, with its own deadline
            run.askers = [*(run.askers if run.is_awaited else ()), replace(envelope)]
            envelope.sink = None
            if run.head.failure is not None:
                self.returned(run, None, error_from_wire(run.head.failure, cell.store.codec))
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
        if len(self._runs) >= RUNS_MAX:
            full = f"{what} was not begun: the actor has {RUNS_MAX:,} runs, which is the most; use more actors"
            raise cell.error(MailboxFull, message, full)
        if not (self._runs or cell.store.is_readable(cell.row.name)):  # no node could wake the actor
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
        run.cause, self._heads[run] = envelope.cause, run.head
        self._set(run.id, to_value(run.head), 1)
        self._set(f"{run.id}:", call)
        return run

    def withdraw(self, sink: Sink, number: int, *, expired: bool) -> bool:
        """End the wait of an ask, but not its run. Return whether it was found."""
        for run in self._runs.values():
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
        for run in self._runs.values():
            head, known = self._head(run), messages.get(run.head.method)
            is_own = run.current is not None and run.current.has_step(own)
            if (
                head
                and known
                and known.function is message.function
                and not (head.is_cancelled or head.error or is_own)
            ):
                self._stage(run, is_cancelled=True, is_resting=False)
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
            failure = head.failure or error_to_wire(error, cell.host.node_id, cell.store.codec)
            if not (run.is_awaited or (head.is_cancelled and _is_cancellation(error))):
                self._put_aside(run, as_text(failure), failure, error)
                return
            reply = None if head.key is None else stored_failure(cell, head.method, head.key, head.arguments, failure)

        def stage() -> None:
            assert cell.transaction is not None
            if reply is not None and self._head(run) is not None:
                cell.transaction.replies += (reply,)
            self._stage_end(run)

        self.journal.write(stage).add_done_callback(partial(self._answer, run, value, error), context=Context())

    def _answer(self, run: Run, value: Any, error: BaseException | None, saved: object = None) -> None:
        if run.id not in self._runs:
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
        """Keep a failed run for an operator. A retry repeats the step that has ended it, if no other has followed."""
        raised_by = run.current and run.current.raised_by
        last = run.records[raised_by[0]] if raised_by and raised_by[1] is error else None

        def stage() -> None:
            if self._head(run) is not None and last is not None and last.order == run.order:
                self._records.append((run, last.name, None))
                self._set(f"{run.id}:{step_id(run.id, last.name)}", None)
            self._stage(run, error=why, failure=failure, lost=0)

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
        if run.trouble is not None and run.id in self._runs:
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
        """Describe the oldest runs."""
        runs = list(self._runs.values())[:limit]
        return [describe(run.id, run.head, run.records.values()) | {"error": run.trouble} for run in runs]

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
                self._stage(run, error=None, failure=None, is_resting=False) if is_retry else self._stage_end(run)

        if (error := await self.cell.upkeep.run(stage)) is not None:
            return [], f"{self.cell.name}: {error}"
        for run in () if is_retry else chosen:
            what = f"{self.cell.name}.{run.head.method} was dropped by an operator"
            self._answer(run, None, CallError(what, certainty=MAYBE_EXECUTED, actor=self.cell.name))
        return [run.id for run in chosen], None

    async def _start_again(self, run: Run) -> None:
        """Resume a run that was put aside. Its results have left memory, so they are read again."""
        try:
            found = await stored_runs(self._items, run.id)
        except StoreError:
            self.cell.retire("moved")  # the next activation reads them
            return
        for stored in found:
            run.records = stored.records
            self._start(run)


async def stored_runs(items: RowItems, id: str = "") -> list[StoredRun]:
    """Read the runs of a row, or the one of an id."""
    if (extent := items.committed.get(RUNS)) is None:
        return []
    after, until = (extent.prefix + id[:-1], f"{extent.prefix}{id};") if id else (extent.prefix, extent.bound)
    found = read_runs(extent.prefix, [item async for item in items.between(after, until, extent.largest)])
    return [run for run in found if run.id.startswith(id)]


def _is_cancellation(error: BaseException) -> bool:
    return isinstance(error, RunCancelled) or (
        isinstance(error, BaseExceptionGroup) and error.split(RunCancelled)[1] is None
    )

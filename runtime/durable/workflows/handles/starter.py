"""`RunStarter`: the turn of a message to a resumable handler, which saves a new run or finds the one that it means."""

from __future__ import annotations

import math
import os
from dataclasses import astuple
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, CodecError, MailboxFull, RunCancelled, WrongArguments

from .....actors.messages import run_options
from .....actors.run_verbs import split_verb
from .....actors.signatures import why_not_bound
from ....activation.context import caller_of
from ....activation.delivery import Delivery
from ....activation.envelope import ClientSink, Envelope
from ....activation.idempotency import Remembered
from ...outbox.outbox import Outbox
from ...turn.keyed_calls import require_retry, stored_reply
from ...turn.step_receipts import StepAsk
from ...turn.stored_errors import mark_final, raised_again
from ...turn.transaction import transact
from ..history.archive import ArchivedRun, find_ended
from ..history.keys import bare_key, key_item
from ..history.records import RunHeader, keys_of
from ..lifecycle.parent_wakeups import parent_in, parent_record
from ..lifecycle.run import WorkflowRun
from .lookup import id_for, names_of, outcome_of
from .requests import answer

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

RUNS_MAX, BYTES_MAX = 10_000, 64 << 20
"""The most runs of one actor, and the bytes of their arguments beyond which clients are refused. While the actor is
active, all are in memory."""

JOINED_MAX = 100
"""The most idempotency keys that a run remembers of the calls that ``overlap="skip"`` has made join it."""


class RunStarter:
    """Begins the runs of one activation."""

    def __init__(self, runner: WorkflowRunner) -> None:
        """Work on an activation's runs."""
        self._runner, self._cell, self._table = runner, runner.cell, runner.table
        self._has_warned_of_size = False

    async def call(self, envelope: Envelope) -> Any:
        """Run the turn of an ask, a tell, or a verb of a `RunHandle`."""
        name, verb = split_verb(envelope.message.name)
        if isinstance(envelope.sink, Remembered) and verb is not None:
            envelope.sink.forget()
        if verb is None:
            return await self._ask(envelope)
        call = envelope.copy()
        call.message = self._cell.kind.actor.messages[name]
        return await (self._start(call) if verb == "start" else answer(self._runner, verb, call))

    async def _ask(self, envelope: Envelope) -> Any:
        """Start a call's run or find it, and let an ask wait for the end."""
        runner, cell, sink, step, run = self._runner, self._cell, envelope.sink, StepAsk.of(envelope), None
        if isinstance(sink, Remembered):
            if (run := self._table.with_key(None if step else envelope.message.name, sink.key)) is not None:
                require_retry(cell, keys_of(run.header, run.metadata)[sink.key], sink, envelope)
                if step is not None and run.header.key == sink.key:  # one that has only joined it is not its parent
                    await self._adopt(run, step, envelope)
            elif (found := await stored_reply(cell, sink, envelope)) is not None:
                sink.forget()  # the store knows when it expires
                return found[0]
            elif step is not None and step.is_parked:
                what = f"{cell.name}.{envelope.message.name} has no outcome: an operator has dropped or erased its run"
                raise mark_final(cell.error(RunCancelled, envelope.message, what, MAYBE_EXECUTED))
            elif run_options(envelope.message).keep and (ended := await self._kept(sink, envelope)) is not None:
                sink.forget()
                value, error = await outcome_of(cell, envelope.message, ended)
                if error is not None:
                    raise error
                return value
        is_new, run = run is None, run or await transact(cell, self.begin(envelope), envelope)
        if sink is not None and envelope.deadline != math.inf and not (isinstance(sink, ClientSink) and sink.is_told):
            if isinstance(sink, Remembered):
                sink.forget()  # each further ask comes here, with its own deadline
            runner.callers.add(run, envelope.copy())
            envelope.sink = None
            if run.header.failure is not None:
                runner.finisher.finish(run, None, raised_again(run.header.failure, cell.store.codec))
            elif step is not None:
                runner.finisher.parent_has_asked(run, is_new=is_new)
        return None

    async def _start(self, envelope: Envelope) -> tuple[str, str | None]:
        """Start a run for a handle, or find it. Return its id, and its unique id if that will go on finding it."""
        cell, sink, run = self._cell, envelope.sink, None
        if isinstance(sink, Remembered):
            if (run := self._table.with_key(envelope.message.name, sink.key)) is not None:
                require_retry(cell, keys_of(run.header, run.metadata)[sink.key], sink, envelope)
            elif (ended := await self._kept(sink, envelope)) is not None:
                return id_for(envelope, ended.id, ended.header.key), ended.id
            elif await self._has_reply(sink, envelope):
                return bare_key(sink.key), None

        async def stage() -> WorkflowRun:
            started = run or await self.begin(envelope, is_started=True)
            if not (self._table.metadata(started).is_started or self._runner.finisher.is_ending(started)):
                self._table.stage_metadata(started, is_started=True)
            return started

        if run is None or not run.metadata.is_started:
            run = await transact(cell, stage(), envelope)
        assert run is not None
        return id_for(envelope, run.id, run.header.key), run.id if run.metadata.is_started else None

    async def _kept(self, sink: Remembered, envelope: Envelope) -> ArchivedRun | None:
        """Return the ended run of a call's key, if that is kept."""
        cell = self._cell
        if cell.row.is_new and not self._table.has_archived:
            return None
        items = [key_item(method, sink.key) for method in names_of(cell, envelope.message)]
        for _, ended in await find_ended(cell.store, cell.row.name, items, cell.host.dates.earliest()):
            require_retry(cell, keys_of(ended.header, ended.metadata).get(sink.key), sink, envelope)
            return ended
        return None

    async def _has_reply(self, sink: Remembered, envelope: Envelope) -> bool:
        """Return whether an ask with a call's key has had its run, which is not kept."""
        try:
            return await stored_reply(self._cell, sink, envelope, raises=False) is not None
        except CodecError:  # its result does not load
            return True

    async def _adopt(self, run: WorkflowRun, step: StepAsk, envelope: Envelope) -> None:
        """Record the parent of a run that release 0.3 has begun, or whose step a release has changed."""

        async def stage() -> None:
            may_park = step.may_park or bool(known and known.may_park)
            self._table.stage_record(run, parent_record(step._replace(may_park=may_park)))

        if (known := parent_in(run.records)) != StepAsk(*step[:3]):
            await transact(self._cell, stage(), envelope)

    async def begin(self, envelope: Envelope, *, is_started: bool = False) -> WorkflowRun:
        """Add a new run to the open transaction, unless its handler's ``overlap`` has the call join another."""
        cell, table, queues, message, sink = (
            self._cell,
            self._table,
            self._runner.queues,
            envelope.message,
            envelope.sink,
        )
        call, overlap = self._packed_call(envelope), queues.overlap(message.name)
        key, arguments = (sink.key, sink.arguments) if isinstance(sink, Remembered) else (None, None)
        # `send` has returned this id to the application, which may look the run up as if it had called `start`.
        sent_id = sink.run_id if isinstance(sink, Delivery) else None
        is_cancelled = (
            isinstance(sink, Delivery)
            and (outbox := cell.participant(Outbox)) is not None
            and outbox.is_cancelled(sink)
        )
        for other in list(queues.of(message.name)) if overlap in ("skip", "replace") and not is_cancelled else ():
            if overlap == "skip" and not self._runner.finisher.is_ending(other):
                joined = dict(table.metadata(other).joined)
                if key is not None and len(joined) < JOINED_MAX:
                    table.stage_metadata(other, joined=tuple(({key: arguments} | joined).items()))
                elif sent_id is not None and len(joined) < JOINED_MAX:
                    table.stage_metadata(other, joined=(*joined.items(), (sent_id, None)), is_started=True)
                return other
            if (
                overlap == "replace" and (header := table.header(other)) and not header.is_cancelled
            ):  # it may compensate
                table.stage_cancellation(other)
        run = WorkflowRun(
            sent_id or os.urandom(16).hex(),
            RunHeader(message.name, table.next_began(cell.host.dates.now()), key, arguments),
            call,
        )
        run.cause = envelope.cause
        table.stage_new(run, is_queued=queues.must_wait(message.name), is_started=is_started or sent_id is not None)
        if (step := StepAsk.of(envelope)) is not None:
            table.stage_record(run, parent_record(step))
        if is_cancelled:
            table.stage_cancellation(run)
        return run

    def _packed_call(self, envelope: Envelope) -> bytes:
        """Encode the call of a new run, or raise why it cannot begin."""
        cell, message, codec = self._cell, envelope.message, self._cell.store.codec
        args, kwargs, caller, what = (
            envelope.args,
            envelope.kwargs or {},
            caller_of(envelope),
            f"{cell.name}.{message.name}",
        )
        if message.function is not None and (why := why_not_bound(message.function, len(args), *kwargs)):
            raise cell.error(WrongArguments, message, f"{what}: {why}")
        if len(self._table) >= RUNS_MAX:
            full = f"{what} was not begun: the actor has {RUNS_MAX:,} runs, which is the most; use more actors"
            raise cell.error(MailboxFull, message, full)
        if not (self._table or cell.store.is_readable(cell.row.name)):  # no node could wake the actor
            raise cell.error(WrongArguments, message, f"{what}: its key is too long for runs; use a digest of it")
        try:
            call = codec.pack([list(args), kwargs, envelope.trace, caller and astuple(caller)])
        except CodecError:
            why = f"{what} was not begun, because its call cannot be stored: {codec.explain_arguments(args, kwargs)}"
            raise cell.error(WrongArguments, message, why) from None
        if len(call) > (most := cell.store.max_state_bytes):
            size = f"its arguments take {len(call)} bytes, and NodeConfig(max_state_bytes={most}) is the most"
            raise cell.error(WrongArguments, message, f"{what} was not begun: {size}; pass their location instead")
        if self._table and self._table.call_bytes + len(call) > max(BYTES_MAX, 8 * most):
            size = f"the arguments of the actor's runs take {self._table.call_bytes:,} bytes, and there is no more room"
            if caller is not None:
                raise cell.error(MailboxFull, message, f"{what} was not begun: {size}; try later, or use more actors")
            # Release 0.3 had no such limit, and a member's tell that was refused here would be lost.
            if not self._has_warned_of_size:
                self._has_warned_of_size = True
                cell.host.log.warning(
                    "the arguments of an actor's runs take much memory",
                    actor=cell.name,
                    bytes=self._table.call_bytes,
                    advice="use more actors, or pass the location of the data; calls of clients are refused meanwhile",
                )
        return call

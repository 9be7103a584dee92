"""`RunStarter`: handles each message to a workflow, in a turn of its actor.

That turn does not run the workflow. It saves the call as a new run, or finds the run that the call's idempotency key
already has. The run gets its execution once the write has succeeded, and the actor is free for its next message.
"""

import asyncio
import math
import os
from dataclasses import astuple
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallCycle, CodecError, MailboxFull, NotAllowed, RunCancelled, WrongArguments
from ringcast.legacy.packed_digests import digest_of_stored_call

from .....actors.concurrency import Concurrency, group_and_priority
from .....actors.messages import concurrency_of, run_options
from .....actors.ref import display
from .....actors.run_operations import split_operation
from .....actors.signatures import why_not_bound
from ....activation.context.activation_context import caller_of
from ....activation.messages.delivery import DeliveryAttempt
from ....activation.messages.envelope import ClientReplyTarget, Envelope, ReplyTarget
from ....activation.messages.idempotency import IdempotentCall
from ....activation.placement.class_names import stored_name
from ....codec.call_stamp import CallStamp
from ....codec.digests import forms_of
from ...outbox.outbox import Outbox
from ...rows.row_names import actor_of_row
from ...turn.keyed_calls import repeats_call, stored_reply
from ...turn.step_receipts import StepAsk
from ...turn.stored_errors import mark_final, rebuild_error
from ...turn.transaction import transact
from ..history.archive import ArchivedRun, find_archived
from ..history.format import EXTRAS_RECORD, PARENT_RECORD, decode_record, extras_in, header_key_of, lasting_record_key
from ..history.keys import bare_key, key_item
from ..history.records import NO_EXTRAS, Cancellation, RunHeader, keys_of
from ..lifecycle.parent_wakeups import parent_in, parent_record
from ..lifecycle.run import WorkflowRun
from .lookup import id_for, outcome_of
from .requests import answer

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from ..lifecycle.run_table import RunTable
    from ..lifecycle.runner import WorkflowRunner

JOINED_MAX = 100
"""The most idempotency keys that a run remembers of the calls that have joined it under ``overlap="skip"``."""

ARRIVAL_TIMEOUT = 1.0
"""The most seconds for which ``start`` waits for the queue. The run is saved by then, and gets there in any case."""

RUNS_MAX = 10_000
"""The most runs of one actor. While it is active, all of them are in memory."""

BYTES_MAX = 64 << 20
"""The bytes of the arguments of an actor's runs beyond which clients are refused, unless single calls may be large."""


class RunAdmission:
    """Checks that a call can become a new run of one activation, and encodes the call for the store."""

    def __init__(self, cell: TransactionalCell, table: RunTable) -> None:
        self._cell = cell
        self._table = table
        self._has_warned_of_size = False

    def encode_call(self, envelope: Envelope) -> bytes:
        """Return what is stored of a new run's call: its arguments, its trace, and the client that has made it.

        Raises:
            WrongArguments: If the arguments do not fit the handler, or cannot be stored.
            MailboxFull: If the actor has no room for another run.
        """
        cell = self._cell
        handler = envelope.message
        codec = cell.store.codec
        args = envelope.args
        kwargs = envelope.kwargs or {}
        name = f"{cell.name}.{handler.name}"

        # The handler is called only after the run is saved, which would be too late to tell the caller of this.
        mismatch = None if handler.function is None else why_not_bound(handler.function, len(args), *kwargs)
        if mismatch:
            raise cell.error(WrongArguments, handler, f"{name}: {mismatch}")
        if len(self._table) >= RUNS_MAX:
            what = (
                f"{name} was not begun: the actor has {RUNS_MAX:,} runs, which is the limit; "
                "spread the runs over more keys"
            )
            raise cell.error(MailboxFull, handler, what)
        # A very long key is only hashed into the row's name, so no node could tell which actor to wake for the run.
        if not self._table and not cell.store.is_readable(cell.row.name):
            raise cell.error(
                WrongArguments, handler, f"{name}: its key is too long for workflows; use a shorter key, such as a hash"
            )

        # This is the identity of a client or an HTTP user, and None for a call from a node of the cluster.
        client = caller_of(envelope)
        stamped = CallStamp.of(handler.function).stamped(args, kwargs)
        try:
            call = codec.pack([list(args), stamped, envelope.trace, client and astuple(client)])
        except CodecError:
            what = f"{name} was not begun, because its call cannot be stored: {codec.explain_arguments(args, kwargs)}"
            raise cell.error(WrongArguments, handler, what) from None
        most = cell.store.max_state_bytes
        if len(call) > most:
            size = f"its arguments take {len(call)} bytes, but the limit is NodeConfig(max_state_bytes={most})"
            raise cell.error(
                WrongArguments, handler, f"{name} was not begun: {size}; store the data elsewhere and pass a reference"
            )

        # The arguments of all the actor's runs together have a limit too. The first run always fits.
        if self._table and self._table.call_bytes + len(call) > max(BYTES_MAX, 8 * most):
            if client is not None:
                size = f"the arguments of the actor's runs take {self._table.call_bytes:,} bytes"
                what = f"{name} was not begun: {size}, and there is no more room; try later, or use more actors"
                raise cell.error(MailboxFull, handler, what)
            # A member's tell that was refused here would be lost.
            self._warn_of_size()
        return call

    def _warn_of_size(self) -> None:
        """Log, once for each activation, that the arguments of the actor's runs are beyond the limit for clients."""
        if not self._has_warned_of_size:
            self._has_warned_of_size = True
            self._cell.host.log.warning(
                "the arguments of an actor's runs take much memory",
                actor=self._cell.name,
                bytes=self._table.call_bytes,
                advice="use more actors, or pass a reference to the data; calls of clients are refused meanwhile",
            )


def reply_after_arrival(runner: WorkflowRunner, start: Envelope, ids: tuple[str, str | None]) -> None:
    """If a started run is on its way to its queue, answer with its `ids` when it is there, and not when the turn ends.

    A caller's next run could otherwise overtake this one, if its actor is nearer to the queue.
    """
    _, unique_id = ids
    run = None if unique_id is None else runner.table.get(unique_id)
    arrival = None if run is None else runner.slots.arrival(run)
    reply_to = start.reply_to
    if arrival is None or reply_to is None:
        return
    start.reply_to = None
    seconds = min(ARRIVAL_TIMEOUT, (start.deadline - monotonic()) / 2)

    async def reply() -> None:
        await asyncio.wait([arrival], timeout=seconds)
        reply_to.reply(start.number, ids)

    runner.actor.background(reply())


async def check_limited_call(runner: WorkflowRunner, call: Envelope, concurrency: Concurrency) -> None:
    """Refuse a call of a workflow with ``concurrency=`` that could never get a slot.

    Raises:
        NotAllowed: If the queue could not reach the actor.
        WrongArguments: If the group or the priority has a wrong value.
        CallCycle: If the call is a step of a run that holds a slot of the same queue, or of a descendant of one.
    """
    cell = runner.cell
    handler = call.message
    name = f"{cell.name}.{handler.name}"
    if runner.node.relay.is_limited:
        raise NotAllowed(
            f"{name} cannot use concurrency=, because node {cell.host.node_id} has a limited credential: "
            f"host its class on a node that has the cluster's secret"
        )
    if cell.spawn_state is not None:
        raise NotAllowed(
            f"{name} cannot use concurrency=, because a spawned actor that is stopped would keep its slots for ever: "
            f"call the handler at a keyed actor, from ref(…)"
        )
    assert handler.function is not None
    try:
        group_and_priority(concurrency, handler.function, call.args, call.kwargs or {})
    except TypeError as error:
        raise cell.error(WrongArguments, handler, f"{name} was not begun: {error}") from None

    ancestor = await _ancestor_with_slot(runner, StepAsk.of(call), runner.slots.queue_of(handler.name))
    if ancestor is not None:
        what = (
            f"{name} was not begun: a run of {ancestor} waits for it while it holds a slot of the same concurrency= "
            f"limit, which deadlocks once all slots are held by such runs. Give the child a handler of its own, or "
            f"send it without waiting"
        )
        raise mark_final(cell.error(CallCycle, handler, what))


async def _ancestor_with_slot(runner: WorkflowRunner, step: StepAsk | None, queue: str) -> str | None:
    """Follow the waiting steps upwards through the store. Return the first actor whose run has a ticket for `queue`."""
    cell = runner.cell
    visited: set[str] = set()
    while step is not None and step.item not in visited:
        visited.add(step.item)
        header_key = header_key_of(step.item)
        note_keys = [lasting_record_key(header_key, name) for name in (EXTRAS_RECORD, PARENT_RECORD)]
        found = await cell.store.find_items(step.row, [header_key, step.item, *note_keys])
        try:
            # A step that has just begun has no record yet.
            is_waiting = header_key in found and (step.item not in found or decode_record(found[step.item]).is_open)
            notes = {note.name: note for note in (decode_record(found[key]) for key in note_keys if key in found)}
            extras = extras_in(notes[EXTRAS_RECORD]) if EXTRAS_RECORD in notes else NO_EXTRAS
        except ValueError:
            return None  # That run is damaged, which is no fault of this call.
        if not is_waiting:
            return None
        class_name, key = actor_of_row(step.row) or ("", "")
        if extras.ticket and (class_name, extras.queue) == (stored_name(cell.actor_class.actor), queue):
            return display(class_name, key)
        step = parent_in(notes)
    return None


class RunStarter:
    """Starts the runs of one activation.

    Throughout, a message has an idempotency key if its reply target is an `IdempotentCall`, which holds the key and the
    digest of the arguments. A message from ``context.send`` has a `DeliveryAttempt` as its reply target, and a tell has
    none.
    """

    def __init__(self, runner: WorkflowRunner) -> None:
        self._runner = runner
        self._cell = runner.cell
        self._table = runner.table
        self._admission = RunAdmission(runner.cell, runner.table)

    async def call(self, envelope: Envelope) -> Any:
        """Handle an ask or a tell of a workflow, or a request of a handle, whose name is like ``place#status``."""
        name, operation = split_operation(envelope.message.name)
        if operation is None:
            return await self._ask_or_tell(envelope)
        if isinstance(envelope.reply_to, IdempotentCall):
            envelope.reply_to.forget()  # The activation must not answer a retry from its cache, since runs change.
        call = envelope.copy()
        call.message = self._cell.actor_class.actor.messages[name]
        if operation == "start":
            ids = await self._start_for_handle(call)
            reply_after_arrival(self._runner, envelope, ids)
            return ids
        return await answer(self._runner, operation, call)

    # ---- asks and tells ----

    async def _ask_or_tell(self, envelope: Envelope) -> Any:
        """Start a run for a plain call, or find the one that its idempotency key has.

        If that run has ended, return or raise its outcome. Otherwise return None, and leave an ask waiting for the run.
        """
        reply_to = envelope.reply_to
        # This describes the step of another workflow that has made the call, and is None for any other caller.
        parent_step = StepAsk.of(envelope)
        run = None
        if isinstance(reply_to, IdempotentCall):
            # The key of a parent's step finds its child under any name, because a deployment may have changed the step.
            run = await self._live_run(None if parent_step else envelope.message.name, reply_to, envelope)
            if run is None and parent_step is not None:
                run = self._table.child_of_step(reply_to.key)
            if run is None:
                ended = await self._outcome_if_ended(reply_to, envelope, parent_step)
                if ended is not None:
                    return ended[0]
            # A step that has only joined is no parent.
            elif parent_step is not None and bare_key(run.header.key or "") == bare_key(reply_to.key):
                await self._update_parent(run, parent_step, envelope)

        is_new = run is None
        if run is None:
            run = await transact(self._cell, self.begin(envelope), envelope)
            assert run is not None
        if _waits_for_result(envelope):
            self._leave_waiting(envelope, run, is_from_parent=parent_step is not None, is_new=is_new)
        return None

    async def _live_run(self, method: str | None, reply_to: IdempotentCall, envelope: Envelope) -> WorkflowRun | None:
        """Return the live run that has a call's idempotency key, at `method` or its aliases, or with None at any.

        Raises:
            WrongArguments: If the key was first used with other arguments.
        """
        names = [None] if method is None else self._cell.actor_class.actor.names_of(method)
        for run in filter(None, (self._table.with_key(name, reply_to.key) for name in names)):
            arguments = keys_of(run.header, run.metadata)[reply_to.key]
            if (
                arguments != reply_to.arguments
                and run.header.key == reply_to.key
                and await self._has_call(run, envelope)
            ):
                return run
            if repeats_call(self._cell, run.header.method, arguments, reply_to, envelope):
                return run
        return None

    async def _has_call(self, run: WorkflowRun, envelope: Envelope) -> bool:
        """Return whether a run was started with a call's arguments, although its stored digest differs."""
        # A later round has other arguments, and a step's call is recognised by its key alone.
        if run.extras.round or StepAsk.of(envelope) is not None:
            return False
        codec = self._cell.store.codec
        key = self._table.call_key(run)
        found = await self._cell.store.find_items(self._cell.row.name, [key])
        try:
            stored = digest_of_stored_call(codec, found[key])
            return stored == codec.digest([list(envelope.args), envelope.kwargs or {}])
        except CodecError, KeyError, TypeError, ValueError:
            return False

    async def _outcome_if_ended(
        self, reply_to: IdempotentCall, envelope: Envelope, parent_step: StepAsk | None
    ) -> tuple[Any] | None:
        """If the run of an ask's idempotency key has ended, return ``(result,)`` or raise its exception.

        None means that the key has had no run, so that one must be started.
        """
        cell = self._cell
        handler = envelope.message
        reply = await stored_reply(cell, reply_to, envelope)
        if reply is not None:
            reply_to.forget()  # The activation's cache of replies could outlast the stored one.
            return reply
        if parent_step is not None and parent_step.is_parked:
            # The child has existed, since it parked this step, but has left no reply. It must not run a second time.
            what = f"{cell.name}.{handler.name} has no outcome: an operator has dropped or erased its run"
            raise mark_final(cell.error(RunCancelled, handler, what, MAYBE_EXECUTED))

        # A stored reply lasts for a day at most. Only with ``keep=`` can the archive remember a key for longer.
        archived = await self._archived_run(reply_to, envelope) if run_options(handler).keep else None
        if archived is None:
            return None
        reply_to.forget()
        result, error = await outcome_of(cell, handler, archived)
        if error is not None:
            raise error
        return (result,)

    async def _archived_run(self, reply_to: IdempotentCall, envelope: Envelope) -> ArchivedRun | None:
        """Return the archived run that has a call's idempotency key. Raise `WrongArguments` if the key is reused."""
        cell = self._cell
        if cell.row.is_new and not self._table.has_archived:
            return None  # This saves a read for an actor that was never stored before.
        items = [key_item(name, reply_to.key) for name in cell.actor_class.actor.names_of(envelope.message.name)]
        found = await find_archived(cell.store, cell.row.name, items, cell.host.wall_clock.earliest())
        for _, archived in found:
            arguments = keys_of(archived.header, archived.metadata).get(reply_to.key)
            if repeats_call(cell, archived.header.method, arguments, reply_to, envelope):
                return archived
        return None

    async def _update_parent(self, run: WorkflowRun, step: StepAsk, envelope: Envelope) -> None:
        """Save which step of another workflow waits for a live run, unless the run's history says so already.

        It does not if the run has no such record yet, or if a deployment has changed the step's options.
        """
        # `row` and `item` locate the record of the parent's step. `may_park` says whether that step can be parked.
        recorded = parent_in(run.records)
        if recorded == StepAsk(step.row, step.item, step.may_park):
            return

        async def stage() -> None:
            # A parent that could be parked before may still be, and is then still owed a wake-up.
            may_park = step.may_park or (recorded is not None and recorded.may_park)
            self._table.stage_record(run, parent_record(step._replace(may_park=may_park)))

        await transact(self._cell, stage(), envelope)

    def _leave_waiting(self, envelope: Envelope, run: WorkflowRun, *, is_from_parent: bool, is_new: bool) -> None:
        """Have an ask answered when its run ends, and not when this turn does. `is_new`: the ask has begun the run."""
        runner = self._runner
        if isinstance(envelope.reply_to, IdempotentCall):
            envelope.reply_to.forget()  # A retry must get a turn of its own, so that it waits with its own deadline.
        runner.callers.add(run, envelope.copy())
        envelope.reply_to = None  # So the end of this turn sends no reply.
        if run.header.failure is not None:
            # The run has failed earlier, and was kept because nobody was there to hear of it. Now somebody is.
            runner.finisher.finish(run, None, rebuild_error(run.header.failure, self._cell.store.codec))
        elif is_from_parent:
            runner.finisher.parent_has_asked(run, is_new=is_new)

    # ---- start ----

    async def _start_for_handle(self, envelope: Envelope) -> tuple[str, str | None]:
        """Start a run for ``start``, or find the one that the call's idempotency key has.

        Returns:
            The id for the handle, and the run's unique id. The latter is None if the run is not archived at its end, so
            that only its idempotency key will find its outcome.
        """
        reply_to = envelope.reply_to
        run = None
        if isinstance(reply_to, IdempotentCall):
            run = await self._live_run(envelope.message.name, reply_to, envelope)
            if run is None:
                archived = await self._archived_run(reply_to, envelope)
                if archived is not None:
                    return id_for(envelope, archived.id, archived.header.key), archived.id
                if await self._has_stored_reply(reply_to, envelope):
                    return bare_key(reply_to.key), None

        if run is None or not run.metadata.is_started:
            run = await transact(self._cell, self._stage_started(run, envelope), envelope)
            assert run is not None
        return id_for(envelope, run.id, run.header.key), run.id if run.metadata.is_started else None

    async def _stage_started(self, run: WorkflowRun | None, envelope: Envelope) -> WorkflowRun:
        """Mark a run as having a handle in the open transaction, so that it is archived. Without a `run`, begin one."""
        if run is None:
            run = await self.begin(envelope, is_started=True)  # This may join a run that an ask has begun.
        # For a run that is ending, it is decided already whether it is archived.
        if not self._table.metadata(run).is_started and not self._runner.finisher.is_ending(run):
            self._table.stage_metadata(run, is_started=True)
        return run

    async def _has_stored_reply(self, reply_to: IdempotentCall, envelope: Envelope) -> bool:
        """Return whether an ask with the call's idempotency key has had a run, which has ended and left a reply."""
        try:
            return await stored_reply(self._cell, reply_to, envelope, raises=False) is not None
        except CodecError:  # There is one, although its result no longer loads.
            return True

    # ---- a new run ----

    async def begin_sent(self, envelope: Envelope) -> None:
        """Add a run for a sent message or a reminder's tick to the transaction that its turn has opened."""
        await self.begin(envelope)

    async def begin(self, envelope: Envelope, *, is_started: bool = False) -> WorkflowRun:
        """Add a run for a call to the open transaction, and return it. `is_started` says that it has a handle.

        With ``overlap="skip"``, the call joins a run that is there already, and that one is returned.
        """
        table = self._table
        queues = self._runner.queues
        reply_to = envelope.reply_to
        name = envelope.message.name
        call = self._admission.encode_call(envelope)
        concurrency = concurrency_of(envelope.message)
        if concurrency is not None:
            await check_limited_call(self._runner, envelope, concurrency)
        # `send` has returned this id to the application, which may look the run up as if it had called `start`.
        sent_id = reply_to.run_id if isinstance(reply_to, DeliveryAttempt) else None

        # A run that begins as cancelled only compensates, so it neither joins nor replaces another.
        is_cancelled = self._was_cancelled_in_outbox(reply_to)
        if not is_cancelled and queues.overlap(name) == "skip":
            for other in queues.of(name):
                if not self._runner.finisher.is_ending(other):
                    self._stage_join(other, reply_to, sent_id)
                    return other
        elif not is_cancelled and queues.overlap(name) == "replace":
            # The others are cancelled, and the new run waits in the queue until they have ended.
            self._stage_replacement(name)

        header = RunHeader(name, table.next_began(self._cell.host.wall_clock.now()))
        other_digests: tuple[tuple[str, bytes | None], ...] = ()
        if isinstance(reply_to, IdempotentCall):
            # Another process packs equal sets and models differently, so a retry may equal only the canonical digest.
            *others, canonical = forms_of(reply_to.arguments)
            header = header._replace(key=reply_to.key, arguments=canonical)
            other_digests = tuple((reply_to.key, digest) for digest in others)
        run = WorkflowRun(sent_id or os.urandom(16).hex(), header, call, cause=envelope.cause)
        waits_at_actor = queues.must_wait(name)
        is_queued = waits_at_actor or concurrency is not None
        table.stage_new(run, is_queued=is_queued, is_started=is_started or sent_id is not None)
        if concurrency is not None and waits_at_actor:
            self._runner.slots.stage_queued(run)
        elif concurrency is not None:
            self._runner.slots.stage_next_at_actor(run)
        if other_digests:
            table.stage_metadata(run, joined=other_digests)
        parent_step = StepAsk.of(envelope)
        if parent_step is not None:
            table.stage_record(run, parent_record(parent_step))
        if is_cancelled:
            table.stage_cancellation(run, Cancellation())
        return run

    def _was_cancelled_in_outbox(self, reply_to: ReplyTarget | None) -> bool:
        """Return whether the actor has sent this call to itself, and has cancelled the workflow before it arrived."""
        if not isinstance(reply_to, DeliveryAttempt):
            return False
        outbox = self._cell.participant(Outbox)
        return outbox is not None and outbox.is_cancelled(reply_to)

    def _stage_join(self, run: WorkflowRun, reply_to: ReplyTarget | None, sent_id: str | None) -> None:
        """Let a call's idempotency key, or the id that ``send`` has returned for it, find the run that it joins."""
        joined = self._table.metadata(run).joined
        keys = {key for key, _ in joined} - {run.header.key}
        # The call still shares the run, but a retry of it will not find the run by its key.
        if len(keys) >= JOINED_MAX:
            return
        if isinstance(reply_to, IdempotentCall):
            digests = () if reply_to.key in keys else forms_of(reply_to.arguments)
            self._table.stage_metadata(run, joined=(*((reply_to.key, digest) for digest in digests), *joined))
        elif sent_id is not None:
            self._table.stage_metadata(run, joined=(*joined, (sent_id, None)), is_started=True)

    def _stage_replacement(self, name: str) -> None:
        """Cancel the other runs of a workflow with ``overlap="replace"``. The new run is queued until they end."""
        for other in list(self._runner.queues.of(name)):
            header = self._table.header(other)
            if header is not None and not header.is_cancelled:  # One that is cancelled already may be compensating.
                self._table.stage_cancellation(other, Cancellation())


def _waits_for_result(envelope: Envelope) -> bool:
    """Return whether the sender of a message waits for the result of its run, as that of an ordinary ask does."""
    reply_to = envelope.reply_to
    # Every ask has a deadline. A message from `context.send` has none, nor has a request whose caller has hung up.
    if reply_to is None or envelope.deadline == math.inf:
        return False
    # A client's tell has a reply target too, for its gateway.
    return not (isinstance(reply_to, ClientReplyTarget) and reply_to.is_told)

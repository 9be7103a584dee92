"""`ShortJob`: the life of one job in a cell that has no actor.

    ARRIVING ─┐                 ┌─▶ RUNNING ─▶ ENDED
              ├─▶ QUEUED ───────┤
    LOADING ──┘                 └─▶ PUTTING_AWAY ─▶ ENDED

Each state but the last also leads to `WOKEN`, and to `ENDED` if the activation ends.

All work runs as a side turn of the cell, so a graceful end waits for it, and any other end cancels it. A woken actor
claims the row only after the job's request to the store has ended, so the two never fence each other.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import math
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextvars import Context
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, ConfigError, RingcastError, StoreError

from ....actors.concurrency import group_and_priority
from ....actors.keys import plain_key
from ....actors.messages import BackgroundOptions, Message, concurrency_of, run_options
from ....actors.turn import Turn
from ...activation.messages.delivery import WorkflowReplyTarget
from ...activation.messages.envelope import Envelope
from ...activation.messages.idempotency import REPLY_TTL
from ...activation.placement.class_names import stored_name
from ...activation.turns import side_runner
from ...activation.turns.streams import serve_stream, stream_turn
from ...codec.digests import forms_of
from ...durable.collections.stored_collections import position_of
from ...durable.turn.keyed_calls import stored_result
from ...durable.workflows.handles.admission import RunAdmission
from ...durable.workflows.handles.limited_calls import ARRIVAL_TIMEOUT
from ...durable.workflows.history.keys import digest
from ...durable.workflows.history.records import RunHeader, step_id
from ...durable.workflows.lifecycle.runner import CallMismatch, decode_call
from ...durable.workflows.run_queue.rules import NO_GROUP, QueuedRun, new_ticket
from ...stores import Claimed, Reply, Write
from .attempt import FirstAttempt
from .queued_row import HANDLER, ITEMS, QueuedRow, RowChange, prefix_in

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell
    from .service import ShortJobs

T = TypeVar("T")

WAKE_AFTER = 1.0
"""Seconds after which a job gets its actor, if it has a slot or somebody waits for its result."""

LONGEST_WAKE_PAUSE = 5.0
"""The most seconds between two tries to start that actor, which fail while the store is unavailable."""

JOIN_TIMEOUT = 2.0
"""The most seconds for which a move waits for the actor to take over an attempt."""

QUEUED_SECONDS = 15.0
"""For how long a queued job keeps its cell and its claim."""

QUEUED_MAX = 2048
"""How many queued jobs do so on one node."""

QUEUED_BYTES_MAX = 8192
"""The most bytes in the call of such a job."""

DUE_AFTER = 30.0
"""Seconds after which a poll finds a job that may not have reached its queue, because its node has crashed."""

_NO_RUNS: Any = ()
"""Stands in for the `RunTable` of a new row."""


class ShortJobState(enum.Enum):
    """Where a short job stands."""

    ARRIVING = "arriving"
    """Its new row is being claimed and written."""
    LOADING = "loading"
    """It has got a slot, but had no cell. Its row is being claimed and read."""
    QUEUED = "queued"
    """It has the claim on its row, and waits for a slot."""
    PUTTING_AWAY = "putting away"
    """It has waited for long. It saves that the queue has its ticket, and then leaves memory."""
    RUNNING = "running"
    """It has a slot, and makes its attempt or saves its success. Its row still says that it is queued."""
    WOKEN = "woken"
    """The actor is responsible for the row. An attempt that is under way continues, and waits to be joined."""
    ENDED = "ended"
    """Nothing is left to do here."""


_FINAL_STATES = (ShortJobState.WOKEN, ShortJobState.ENDED)


class _Move(enum.Enum):
    """Whether the activation is to move while the function is running."""

    NONE = "none"
    AWAITS_JOIN = "awaits join"
    PROCEEDS = "proceeds"


class _NoStep(WorkflowReplyTarget):
    """Drops the answers of a side turn that is not a call of the function, so that no actor lingers for it."""

    __slots__ = ()


@lru_cache(256)
def _as_background(handler: Message) -> Message:
    return replace(handler, options=BackgroundOptions())


class ShortJob:
    """One job on the short path. It implements `ShortJobPort`.

    Attributes:
        row: What is stored. It is known from the state `QUEUED` on.
        entry: What the queue has of the job.
        attempt: Its attempt, once it has had a slot.
        is_status_saved: Set once the row no longer says that a job with an attempt is queued, or never will.
    """

    row: QueuedRow
    entry: QueuedRun

    def __init__(self, node: ShortJobs, cell: DurableCell, state: ShortJobState) -> None:
        self.cell = cell
        self.state = state
        self.attempt: FirstAttempt | None = None
        self.is_status_saved = asyncio.Event()
        self._node = node
        self._host = cell.host
        self._handler = cell.actor_class.actor.messages[HANDLER]
        self._batches = node.batches_of(cell.actor_class)
        self._run_id: str | None = None
        """The unique id of the run, once the job has been `QUEUED`."""
        self._version = 0
        """The version of the row, as of the claim or the last write."""
        self._request: asyncio.Future[None] | None = None
        """Present while a request is with the store."""
        self._timer: asyncio.TimerHandle | None = None
        self._turn = 0
        """The number of the attempt's side turn."""
        self._cause: Any = None
        """The place in its trace of the message that has enqueued the job."""
        self._move = _Move.NONE
        self._result: list[Any] | None = None
        """The saved result, as the item of a handle's stream."""
        self._waiters_may_go: asyncio.Event | None = None
        """Present once a handle waits for the result. Set when that is saved, the actor is there, or the cell ends."""
        node.by_state[state] += 1
        cell.short_job = self

    # ---- states ----

    @property
    def is_alone(self) -> bool:
        """Whether the job is still short, and nothing else is happening to its cell."""
        cell = self.cell
        is_cell_quiet = cell.task is None and not cell.queue and cell.life.is_serving
        return self.state not in _FINAL_STATES and is_cell_quiet

    def _enter(self, state: ShortJobState) -> None:
        """Change the state, unless that is final."""
        if self.state not in _FINAL_STATES:
            self._node.by_state[self.state] -= 1
            self._node.by_state[state] += 1
            self.state = state

    def _set_timer(self, seconds: float, callback: Callable[[], object]) -> None:
        self._cancel_timer()
        self._timer = self._host.loop.call_later(seconds, callback, context=Context())

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None

    def give_up(self) -> None:
        """Leave the job to the store, and to whoever activates its actor."""
        self._enter(ShortJobState.ENDED)
        self._remove_cell_if_unused()

    def _remove_cell_if_unused(self) -> None:
        cell = self.cell
        # Tasks that the function has left behind go on until the cell is idle for long, as they would with an actor.
        is_unused = cell.actor is None and cell.is_idle and not cell.tasks and cell.life.is_serving
        if self.state is ShortJobState.ENDED and is_unused and cell.is_registered:
            self._host.retire_now(cell, "idle")

    # ---- side turns ----

    def start_side_turn(self, work: Coroutine[Any, Any, None], envelope: Envelope | None = None) -> asyncio.Task[None]:
        """Run some work as a side turn, which handles the message `envelope` if one is given."""
        task = self._host.background(work)
        turn = self._add_turn(envelope or self._background_call(_NoStep(self._host.node_id, "", None)), task)
        task.add_done_callback(lambda _: self._end_turn(turn), context=Context())
        return task

    def _background_call(self, reply_to: WorkflowReplyTarget) -> Envelope:
        return Envelope(_as_background(self._handler), reply_to=reply_to)

    def _add_turn(self, envelope: Envelope, task: asyncio.Task[None]) -> int:
        cell = self.cell
        cell.number += 1
        side_runner.add(cell, cell.number, envelope, task)
        return cell.number

    def _end_turn(self, turn: int) -> None:
        side_runner.end(self.cell, turn)
        self._remove_cell_if_unused()

    # ---- the store ----

    async def _with_store(self, requests: Awaitable[T]) -> T:
        """Await requests to the store. The actor's claim and an erasure wait until they have ended."""
        cell = self.cell
        request = self._request = self._host.loop.create_future()
        cell.row.is_claiming = True
        try:
            return await requests
        finally:
            cell.row.is_claiming = False
            self._request = None
            request.set_result(None)

    async def _claim(self) -> Claimed | None:
        """Claim the row. Return None if that has not worked."""
        cell = self.cell
        view = self._host.view
        assert view is not None, "the cell was admitted under a view"
        if cell.row.name in cell.store.held_rows:  # It is being erased.
            return None
        try:
            claimed = await cell.store.claim(cell.actor_class.actor, cell.row.name, view.lineage, view.number)
        except (StoreError, ConfigError):  # The actor's claim reports it.
            return None
        if claimed is not None:
            self._version = claimed.ver
        return claimed

    async def _write(self, change: RowChange, due: float | None = None, replies: tuple[Reply, ...] = ()) -> None:
        """Write the row. Raise `StoreError` if that may not have been saved."""
        cell = self.cell
        store = cell.store
        write = Write(
            cell.row.name,
            self._version,
            self._node.next_op_id(),
            cell.state.row_format.schema,
            change.payload,
            due=due,
            replies=replies,
            items=change.items,
            index_id=self._node.index_of(cell.actor_class),
            entries=change.entries,
        )
        store.saves.pending += 1  # By this count the node refuses the calls that its store would not save in time.
        try:
            await store.write(write)
        finally:
            store.saves.ended()
        self._version += 1

    # ---- arriving ----

    async def arrive(self, call: Envelope, key: str | None, inbox_key: str | None = None) -> bool:
        """Save a new job, and bring it to its queue. Return False if nothing was saved, and the actor must decide.

        Args:
            call: The function's arguments, without the job's options.
            key: Its idempotency key, as that is stored.
            inbox_key: For a job that was sent, the key of its message.

        Raises:
            StoreError: If it is unknown whether the job was saved.
        """
        try:
            async with self._node.arrivals:
                may_begin = self.is_alone and monotonic() < call.deadline and self._describe(call, key)
                if not (may_begin and await self._with_store(self._save_if_new(inbox_key))):
                    self._enter(ShortJobState.ENDED)
                    return False
        except StoreError as error:
            if error.certainty is NOT_SENT:
                self._enter(ShortJobState.ENDED)
                return False
            self.wake()  # The actor's claim settles it.
            raise

        self._enter(ShortJobState.QUEUED)
        self._run_id = self.row.id
        self._cause = call.cause
        answered = self._batches.enqueue(self.entry)
        answered.add_done_callback(self._on_queue_answer, context=Context())
        # The caller's next job must not overtake this one; see `reply_after_arrival`.
        await asyncio.wait([answered], timeout=min(ARRIVAL_TIMEOUT, (call.deadline - monotonic()) / 2))
        return True

    def _describe(self, call: Envelope, key: str | None) -> bool:
        """Set `row` and `entry`, as `JobStarter.begin` would make them. Return False if that would refuse the call."""
        cell = self.cell
        concurrency = concurrency_of(self._handler)
        assert concurrency is not None, "every job has a limit"
        assert self._handler.function is not None, "its class is imported"
        kwargs = call.kwargs or {}
        try:
            encoded = RunAdmission(cell, _NO_RUNS).encode_call(call)
            group, priority = group_and_priority(concurrency, self._handler.function, call.args, kwargs)
            digests = None if key is None else forms_of(self._host.codec.digest([list(call.args), kwargs]))
        except (RingcastError, TypeError):
            return False

        now = self._host.wall_clock.now()
        header = RunHeader(HANDLER, now, key, None if digests is None else digests[-1])
        id = cell.key if key is None else os.urandom(16).hex()
        self.row = QueuedRow(id, header, encoded, new_ticket(now, os.urandom(9)), f"p{os.urandom(6).hex()}:")
        self.entry = QueuedRun(
            ticket=self.row.ticket,
            group=NO_GROUP if group is None else digest(position_of(plain_key(group)), len(NO_GROUP)),
            priority=priority,
            row=cell.row.name,
            header_key=self.row.header_key,
            plain_key=cell.store.codec.pack([cell.key]),
            typed_key=b"",
        )
        return True

    async def _save_if_new(self, inbox_key: str | None) -> bool:
        claimed = await self._claim()
        if claimed is None or claimed.schema != 0:  # Every write stores a schema.
            return False
        # A late request may find the row new because its job has run and was erased. Its message is gone then.
        if inbox_key is not None and not await self._batches.is_in_inbox(inbox_key):
            self.cell.row.version = claimed.ver  # So the row that the claim has created is removed with the cell.
            return False
        await self._write(self.row.saving(), due=self.row.header.began + DUE_AFTER)
        return True

    # ---- waiting for a slot ----

    def _on_queue_answer(self, answered: asyncio.Future[set[str] | None]) -> None:
        if self.state is not ShortJobState.QUEUED:
            return
        waiting = answered.result()
        if waiting is None:
            self.wake()  # The actor repeats the request for as long as it takes.
        elif self._waiters_may_go is None:  # Otherwise a timer for the actor is running.
            is_crowded = self._node.by_state[ShortJobState.QUEUED] > QUEUED_MAX
            must_go = self.row.ticket in waiting and (is_crowded or len(self.row.call) > QUEUED_BYTES_MAX)
            self._set_timer(0.0 if must_go else QUEUED_SECONDS, self._put_away)

    def _put_away(self) -> None:
        """Save that the queue has the ticket, so that the row is no longer due, and remove the cell."""

        async def confirm() -> None:
            if self.is_alone:
                with contextlib.suppress(StoreError):  # The row stays due, so an actor does it later.
                    await self._with_store(self._write(self.row.confirming()))
            self._enter(ShortJobState.ENDED)

        if self.state is ShortJobState.QUEUED and self.is_alone:
            self._enter(ShortJobState.PUTTING_AWAY)
            self.start_side_turn(confirm())

    async def load_and_start(self, entry: QueuedRun) -> None:
        """Read the row of a job that has got a slot. Start it if nothing has happened to it since it arrived."""
        self.entry = entry
        row = None
        if self.is_alone:
            with contextlib.suppress(StoreError, CodecError, TypeError, ValueError):  # The actor reports any damage.
                row = await self._with_store(self._read())
        if row is not None:
            self.row = row
            self._run_id = row.id
            self._enter(ShortJobState.QUEUED)
        if not self.start(entry.ticket):
            self._enter(ShortJobState.ENDED)

    async def _read(self) -> QueuedRow | None:
        claimed = await self._claim()
        prefix = None if claimed is None else prefix_in(claimed.payload)
        if prefix is None:
            return None
        page = await self.cell.store.items(self.entry.row, prefix, ITEMS + 1)
        items = {key: value for key, value in page if key.startswith(prefix)}
        return QueuedRow.read(self.entry.run_id, self.entry.ticket, prefix, items)

    # ---- running ----

    def start(self, ticket: str) -> bool:
        """Begin the attempt of a queued job whose ticket has got a slot. Return False if only the actor can."""
        host = self._host
        cell = self.cell
        if self.state is not ShortJobState.QUEUED or not self.is_alone:
            return False
        if ticket != self.row.ticket or not host.gate.is_open:
            return False
        try:
            call = decode_call(cast("Any", self.row), self._handler, cell.store.codec, host.node_id)
        except CallMismatch:
            return False
        call.cause = self._cause
        if call.cause is None and call.trace is not None and host.tracer is not None:
            call.cause = host.tracer.cause_in(self._handler, call.trace)

        self._enter(ShortJobState.RUNNING)
        attempt = self.attempt = FirstAttempt(cell, call, self._begin_step, self.wake)
        attempt.task = host.background(self._run(attempt))
        attempt.task.add_done_callback(self._on_attempt_ended, context=Context())
        self._turn = self._add_turn(self._background_call(_NoStep(host.node_id, "", None)), attempt.task)
        self._node.attempting[self] = None
        self._wake_after(WAKE_AFTER)
        return True

    def _begin_step(self) -> Turn:
        """Replace the attempt's side turn by that of a step, as `TryScope` makes it. Only now does a move wait."""
        attempt = self.attempt
        assert attempt is not None
        of_run = cast("WorkflowReplyTarget", attempt.call.reply_to)
        reply_to = WorkflowReplyTarget(
            of_run.peer,
            step_id(self.row.id, HANDLER),
            of_run.caller,
            of_run.run_id,
            try_number=1,
            emit=attempt.emit,
            finishes_before_move=True,
        )
        envelope = self._background_call(reply_to)
        envelope.trace = attempt.call.trace
        waiting_turn = self._turn
        self._turn = self._add_turn(envelope, attempt.task)
        side_runner.end(self.cell, waiting_turn)
        return Turn(self.cell, self._turn, envelope)

    async def _run(self, attempt: FirstAttempt) -> None:
        """Make the attempt. Then save a plain success, or keep any other outcome until the actor has taken it."""
        life = self.cell.life
        self._batches.calling += 1
        try:
            await attempt.make()
        finally:
            self._batches.calling -= 1

        if self.state is ShortJobState.RUNNING and attempt.is_plain_success:
            if self._waiters_may_go is None:
                await self._batches.wait_for_other_ends()
            may_write = self.state is ShortJobState.RUNNING and (life.is_serving or life.is_graceful)
            if may_write and await self._with_store(self._archive(attempt)):
                self._count_success(attempt)
                self._enter(ShortJobState.ENDED)
                return
        if life.is_serving and not attempt.joined.done():
            self.wake()
            await asyncio.wait([attempt.joined])

    async def _archive(self, attempt: FirstAttempt) -> bool:
        """End a job that has succeeded, as `RunFinisher` would. Return False if the actor must see to that."""
        cell = self.cell
        codec = cell.store.codec
        header = self.row.header
        keep = run_options(self._handler).keep
        try:
            encoded = codec.pack([attempt.outcome.result().result])
            if len(encoded) > cell.store.max_state_bytes:
                return False
            [result] = codec.unpack_stored(encoded, value_at=0)  # Callers get what a later reader would get.
            replies: tuple[Reply, ...] = ()
            if header.key is not None:
                seconds = min(keep or math.inf, REPLY_TTL)
                replies = (stored_result(cell, HANDLER, header.key, header.arguments, result, seconds=seconds),)
            now = self._host.wall_clock.latest()
            times = (attempt.began, attempt.ended)
            change = self.row.archiving(encoded, times, now, keep or REPLY_TTL, is_whole=bool(keep))
            await self._write(change, replies=replies)
        except (CodecError, StoreError):
            return False
        self._result = [result]
        return True

    def _count_success(self, attempt: FirstAttempt) -> None:
        """Free the slot of a job whose success is saved, and count it for operators."""
        self._batches.release(self.row.ticket)
        queue = f"{stored_name(self.cell.actor_class.actor)}.{HANDLER}"
        seconds = max(attempt.ended - attempt.began, 0.0)
        self.cell.services.runs.ended_jobs.count(queue, "done", seconds, self._host.wall_clock.now())

    def _on_attempt_ended(self, _task: object) -> None:
        assert self.attempt is not None
        self.attempt.close()
        self._cancel_timer()
        del self._node.attempting[self]
        self.is_status_saved.set()
        if self._result is not None:
            self._let_waiters_go()
        self._end_turn(self._turn)
        if self._result is None and self._move is _Move.NONE:
            self.wake()  # The attempt was interrupted, so the job needs another.

    # ---- handles that wait for the result ----

    def serve_result(self, request: Envelope) -> bool:
        """Take a handle's request for the result, unless only the actor can answer that."""
        is_saved = self.state in (ShortJobState.QUEUED, ShortJobState.RUNNING)
        if not (is_saved and self.is_alone and tuple(request.args) == (self.row.id,)):
            return False
        if self._waiters_may_go is None:
            self._waiters_may_go = asyncio.Event()
            if self.state is ShortJobState.QUEUED:
                self._wake_after(WAKE_AFTER)  # Only the actor sends heartbeats.
        self.start_side_turn(self._stream_result(request), request)
        return True

    async def _stream_result(self, request: Envelope) -> None:
        cell = self.cell
        assert request.reply_to is not None, "a stream is never told"

        async def saved_result() -> AsyncGenerator[object, None]:
            yield self._result

        async def answer(request: Envelope) -> None:
            assert self._waiters_may_go is not None
            await self._waiters_may_go.wait()
            if self._result is not None:
                await serve_stream(cell, request, saved_result())
            elif cell.actor is not None and cell.life.is_serving:
                await cell.invoke(request)
            # Otherwise the stream ends without an item, and the handle asks the next activation.

        try:
            await stream_turn(cell, request, answer)
        except asyncio.CancelledError:
            self._host.report_aborted(cell, request, "was cancelled because its activation ended")
            raise
        except Exception as error:
            request.reply_to.fail(request.number, error)

    def _let_waiters_go(self) -> None:
        if self._waiters_may_go is not None:
            self._waiters_may_go.set()

    # ---- the seam: waking the actor ----

    def wake(self) -> None:
        """Have the cell start its actor, unless it is doing so or is ending."""
        cell = self.cell
        if cell.actor is None and cell.task is None and cell.life.is_serving and cell.is_registered:
            Context().run(cell.start)  # The function may be the caller, and the actor must not inherit its context.

    def _wake_after(self, seconds: float) -> None:
        def wake_and_repeat() -> None:
            if self.cell.actor is None:
                self.wake()
                self._wake_after(min(2 * seconds, LONGEST_WAKE_PAUSE))

        self._set_timer(seconds, wake_and_repeat)

    async def hand_over_row(self) -> None:
        """See `ShortJobPort`."""
        self._enter(ShortJobState.WOKEN)
        if self._request is not None:
            await asyncio.wait([self._request])

    async def hand_over_work(self) -> None:
        """See `ShortJobPort`."""
        cell = self.cell
        attempt = self.attempt
        self._cancel_timer()
        if self._waiters_may_go is not None:
            self._let_waiters_go()
            await asyncio.sleep(0)  # They become callers of the run before that can fail, and so hear of a failure.

        runs = cell.runs
        run = None if runs is None or self._run_id is None else runs.table.get(self._run_id)
        if run is not None:
            run.cause = self._cause
        if attempt is None or self._result is not None:
            return
        if runs is None or run is None or run.extras.ticket != self.row.ticket:
            # The write of its success has failed with an unknown outcome, and was applied after all.
            if not attempt.task.done() and attempt.outcome.done() and attempt.is_plain_success:
                self._count_success(attempt)
            await attempt.abort()
            return

        if self._host.tracer is not None and attempt.call.cause is not None and not attempt.task.done():
            run.cause = self._host.tracer.cause_within(attempt.call.cause)  # The attempt has the job's span already.

        def stage_started() -> None:
            runs.stage_slot(self.entry, is_limited=True)

        runs.writer.save_soon(stage_started, run)
        while cell.requests:
            await cell.run_requested_turn()
        self.is_status_saved.set()

    def take_attempt(self) -> FirstAttempt | None:
        """Return the attempt for the step of the run, unless it was joined before or was interrupted."""
        attempt = self.attempt
        if attempt is None or attempt.joined.done():
            return None
        run = self.cell.open_runs().table.get(self.row.id)
        if run is not None:
            run.cause = self._cause  # Each later execution gets a span of its own.
        return attempt

    def postpones_end(self, reason: str) -> bool:
        """See `ShortJobPort`."""
        cell = self.cell
        attempt = self.attempt
        if attempt is not None and not attempt.joined.done() and cell.life.is_serving:
            is_move = reason in ("leaving", "moved") and not cell.row.is_stale
            if is_move and attempt.has_begun.done() and self._move is not _Move.PROCEEDS:
                if self._move is _Move.NONE:
                    self._end_after_join(attempt, reason)
                return True
            # A wait for a process delays no move, and no actor will come for an outcome that waits for one.
            is_waiting_for_actor = attempt.outcome.done() and self.state is ShortJobState.WOKEN
            if not attempt.has_begun.done() or is_waiting_for_actor:
                attempt.task.cancel()
        self._let_waiters_go()
        return False

    def _end_after_join(self, attempt: FirstAttempt, reason: str) -> None:
        """Wake the actor before a move, because only the actor can save every kind of outcome."""

        def end(_: object = None) -> None:
            timer.cancel()
            if self._move is _Move.AWAITS_JOIN:
                self._move = _Move.PROCEEDS
                self.cell.retire(reason)

        self._move = _Move.AWAITS_JOIN
        timer = self._host.loop.call_later(JOIN_TIMEOUT, end, context=Context())
        attempt.joined.add_done_callback(end, context=Context())
        self.wake()

    async def abort(self) -> None:
        """See `ShortJobPort`."""
        if self.attempt is not None:
            await self.attempt.abort()

    def close(self) -> None:
        """See `ShortJobPort`."""
        self._enter(ShortJobState.ENDED)
        self._cancel_timer()
        self._let_waiters_go()
        self.cell.short_job = None

"""`JobAttempt`: one call of a job's function on a node, from its grant to the result that the ledger saves.

An attempt has a cell of its own, which no message can reach. Through it the function gets what any handler gets: the
carried variables, middleware, tracing, its lines in ``ringcast logs``, and a process that follows the node's lease.
"""

import asyncio
import contextlib
from collections.abc import Awaitable
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic, unix_time
from ringcast.errors import MAYBE_EXECUTED, CallError, CallTimeout, CodecError, RemoteError, RingcastError, StoreError
from ringcast.interpreter.event_loop import running_loop
from ringcast.interpreter.frames import skip_modules
from ringcast.security.identity import Identity

from ...actors.context import Context
from ...actors.job_target import JOB_HANDLER
from ...actors.patience import Patiently
from ...actors.supervision import Backoff, Fatal
from ...actors.task_calls import task_call_in
from ...actors.turn import Turn, set_turn
from ..activation.cell import Cell
from ..activation.lifecycle.life import EndReason
from ..activation.messages.delivery import WorkflowReplyTarget
from ..activation.messages.envelope import Envelope
from ..activation.tasks.handler_tasks import cancel_tasks
from ..activation.turns.carry import current_values, names_of, variables_of
from ..codec.deferred_imports import with_imports_in_thread
from ..durable.rows.printable import printable
from ..durable.turn.stored_errors import TEXT_MAX, is_final_fatal
from ..durable.workflows.history.event_feed import encode_item
from ..durable.workflows.history.event_log import OVERHEAD
from ..durable.workflows.history.records import as_text, step_id
from ..durable.workflows.steps.calls import UNCANCELLED, within
from ..durable.workflows.steps.outages import LONGEST_PAUSE_OF_FUNCTION, is_outage, pause_before_repetition
from ..logs import sentry
from ..logs.reporters import reporting_to
from ..logs.tracebacks import keep_traceback
from ..workers.packing.variables import addressed_values
from .current import FollowUp
from .definition import defined_jobs
from .failure_log import failure_fields, lines_of_job, log_failed_job, report_in_worker
from .ledger.exchanges import AttemptResult, JobGrant
from .ledger.items import LedgerItems
from .ledger.keys import CALL
from .ledger.records import BLOCKED, DONE, ENDED, FAILED, QUEUED, WAITING, encode
from .one_attempt import AttemptFacts, AttemptScope, FailureDetails, attempt_in_worker, look_up_task, sentry_tags
from .sending import encode_call

if TYPE_CHECKING:
    from ..workers.jobs.job_line import PlaceInLine
    from ..workers.jobs.job_workers import Reservation
    from .function import HostedFunction
    from .runner import JobRunner

_PART_OF_MESSAGE = 0.75
"""How much of a message one attempt's result and follow-ups may fill. Emitted items and other reports share it."""

_DEFAULT_BACKOFF = Backoff()
_HANDED_BACK = AttemptResult(QUEUED)
_FOR_ANOTHER_HOST = AttemptResult(QUEUED, lacks_code=True)


class AttemptCell(Cell):
    """The cell of one attempt. It has the job's class and id, but the host does not list it among the activations."""

    __slots__ = ("has_ended",)

    has_ended: bool

    @property
    def is_registered(self) -> bool:
        """Whether the attempt is under way, or has left tasks behind."""
        return not self.has_ended or bool(self.tasks)

    def is_running(self, turn: int) -> bool:
        """Return whether a turn runs. The attempt is the first."""
        return (turn == 1 and not self.has_ended) or super().is_running(turn)

    def retire(self, reason: EndReason) -> None:
        """Do nothing, because an attempt ends with its function."""

    def fail(self, error: BaseException) -> None:
        """Do nothing. The error of a task that the function has left behind is logged already."""


class JobAttempt:
    """One attempt. It is the actor in its cell, and `run` is that actor's handler.

    Attributes:
        cell: Its cell.
        place: The place of a plain function in the node's line for processes.
        task: The task that makes it, until it has a `result`.
        began: The monotonic time at which the function was called.
        items: What it has emitted since its last saved report, encoded.
        saved_items: How many items it had emitted before those.
        result: How it has ended.
        is_stopped: Whether `stop` has cancelled it.
        django_task: For a task queue, the path of the function that it runs.
    """

    task: asyncio.Task[None]

    def __init__(self, runner: JobRunner, function: HostedFunction, grant: JobGrant, place: PlaceInLine | None) -> None:
        self.function = function
        self.grant = grant
        self.place = place
        self.began: float | None = None
        self.items: list[bytes] = []
        self.saved_items = 0
        self.result: AttemptResult | None = None
        self.django_task: str | None = None
        self.cell = AttemptCell(runner.host, function.actor_class, grant.id)
        self.cell.has_ended = False
        self.cell.number = 1
        self.cell.epoch = self.cell.next_epoch()
        self.cell.actor = cast("Any", self)
        self._runner = runner
        self._host = runner.host
        self._store = runner.store
        self._job = function.job
        self._has_started = False
        self.is_stopped = False
        self._times: list[int] = []
        self._emitted_bytes = 0
        self._items_of_threads: list[object] = []
        self._reservation: Reservation | None = None
        self._span = ""
        """The trace field that continues its span, if it is traced."""
        self._follow_ups: list[FollowUp] = []
        self._failure: FailureDetails | None = None
        """Set if the function itself has raised."""
        self._stored_failure: list[Any] = []
        self._saved: asyncio.Future[bool | None] | None = None

    @cached_property
    def context(self) -> Context[Any]:
        """What ``current_run().context`` is."""
        return Context(self.cell)

    @property
    def report_bytes(self) -> int:
        """The size of the values that it has yet to report."""
        size = sum(map(len, self.items)) if self.items else 0
        if self.result is not None:
            size += len(self.result.value or b"") + sum(len(new[1]) for _, new in self.result.follow_ups)
        return size

    def stop(self) -> None:
        """Cancel it, once. It then ends without using a try."""
        if not self.is_stopped and self.result is None:
            self.is_stopped = True
            if self._has_started:
                self.task.cancel()

    def on_saved(self, is_heard: bool | None) -> None:
        """Follow the save of its result. If the job has failed, `is_heard` says whether a caller gets the error."""
        if self._saved is not None and not self._saved.done():
            self._saved.set_result(is_heard)

    # ---- from the grant to the result ----

    async def make(self) -> None:
        """Make the attempt, and pass its result to the runner."""
        self._has_started = True
        result = _HANDED_BACK
        try:
            if not self.is_stopped:
                result = await self._prepare_and_call()
        except RingcastError:
            # The node has no lease or no store, or is stopping. That is no fault of the job.
            result = AttemptResult(WAITING, delay=pause_before_repetition(self.grant.outages + 1))
        finally:
            self._end(result)
        if result.status == FAILED:
            await self._log_failure()

    def _end(self, result: AttemptResult) -> None:
        set_turn(None)
        del self.task  # Its context leads back here, which would be a cycle.
        cell = self.cell
        cell.has_ended = True
        if cell.tasks and result.status in ENDED:
            self._runner.cells_with_tasks.add(cell)  # They may finish. Others would overlap with the next attempt.
        else:
            cell.actor = None
            if cell.tasks:
                cancel_tasks(cell)
        if cell.timers:
            cell.cancel_timers()
        if result.status == FAILED:
            self._saved = self._host.loop.create_future()
        if not (result.status == FAILED and self._only_worker_has_sentry):
            self._release_process()
        self.result = result._replace(times=self._times) if len(self._times) == 2 else result
        self._runner.on_result(self)

    def _release_process(self) -> None:
        if self._reservation is not None:
            self._reservation.release()
        elif self.place is not None:
            self._host.workers.job_line.leave(self.place)

    async def _prepare_and_call(self) -> AttemptResult:
        grant = self.grant
        call = grant.call
        if call is None:
            items = LedgerItems(self._store, self.function.stored_name)
            call = await items.large_value(CALL, grant.id, grant.call_pieces)
            if call is None:
                return _HANDED_BACK  # It has just been cancelled or erased.
        try:
            args, kwargs = await with_imports_in_thread(self.function.arguments, call)
        except Exception as error:
            if grant.has_other_host:  # In a deployment, that may have the code which has enqueued it.
                return _FOR_ANOTHER_HOST
            return self._blocked(f"its arguments do not fit its handler: {error}")
        if (task := task_call_in(self._job, args)) is not None:
            self.django_task = str(task.task)

        caller = None if grant.caller is None else Identity(*grant.caller)
        step = step_id(grant.unique_id or grant.id, JOB_HANDLER)
        reply_to = WorkflowReplyTarget(self._host.node_id, step, caller, grant.id, grant.tries + 1, self.emit)
        envelope = Envelope(self._runner.handler_for(self.function), args, kwargs, reply_to, trace=grant.trace)
        if grant.trace is not None and self._host.tracer is not None:
            envelope.cause = self._host.tracer.cause_in(envelope.message, grant.trace)

        if self.place is None:
            await self._runner.wait_for_loop()
        elif not await self._reserve_process():
            return _FOR_ANOTHER_HOST
        elif grant.has_other_host and self._reservation is not None and self._reservation.failure is not None:
            text = as_text(self._encode_failure(self._reservation.failure))
            self._host.log.warning(
                "a job gets no process here, and waits for another node", **self._log_fields(), error=text
            )
            return _FOR_ANOTHER_HOST._replace(error=text)
        return await self._call(envelope)

    def _blocked(self, reason: str) -> AttemptResult:
        id = self.grant.id
        reason = printable(reason[:TEXT_MAX])
        with lines_of_job(self._host, self.function.actor_class, id):
            self._host.log.error(
                "a run cannot go on",
                actor=self.cell.name,
                method=JOB_HANDLER,
                id=id,
                error=reason,
                advice="the run is blocked, and continues once compatible code is deployed; "
                f"`ringcast runs cancel {id}` ends it",
            )
        return AttemptResult(BLOCKED, error=reason[:500])

    # ---- the process ----

    async def _reserve_process(self) -> bool:
        """Get a process that is ready for the function. Return False if its code lacks the job's task."""
        await self._reserve()
        task = self.django_task
        has_task = self._job._has_task
        if task is None or has_task is None or not self.grant.has_other_host or task in self._runner.present_tasks:
            return True
        assert self._reservation is not None
        time_limit = asyncio.timeout(self._job._policy.timeout)
        try:
            async with time_limit:
                is_present = await self._reservation.run(look_up_task, has_task, task)
        except Exception:
            # The import has hung or crashed, which is a failed attempt. After a crash, the reservation raises that
            # error again. After a hang the process is killed, and the attempt times out in another.
            if time_limit.expired():
                await self._reserve()
            return True
        if is_present is False:
            return False
        self._runner.present_tasks.add(task)
        if is_present is None and self._reservation.lent is not None:
            # The module has run halfway in this process. A second import there could fail with a misleading error.
            self._reservation.process.retire()
            await self._reserve()
        return True

    async def _reserve(self, *, needs_new_process: bool = False) -> None:
        """Wait for the place's turn and for a process. If the attempt has had one already, it joins the line again."""
        workers = self._host.workers
        if self._reservation is not None:
            self._reservation.release()
            self._reservation = None
            self.place = workers.job_workers.join_line(self._job.name, self.function.device)
        self._reservation = await workers.job_workers.reserve(
            self._job, self.cell, self.place, self.django_task, needs_new_process=needs_new_process
        )

    # ---- the call ----

    async def _call(self, envelope: Envelope) -> AttemptResult:
        host = self._host
        store_failures = self._store.failures.count
        self.began = monotonic()
        self._times = [int(unix_time() * 1000)]
        self._failure = None
        set_turn(Turn(self.cell, 1, envelope))
        try:
            try:
                value = await host.invoke(self.cell, envelope)
            finally:
                self._times.append(int(unix_time() * 1000))
        except asyncio.CancelledError as cancelled:
            if self.is_stopped or host.ended is not None or host.runners.is_closed:
                return _HANDED_BACK
            if self.task.cancelling():  # The application has cancelled this very task.
                self.task.uncancel()
                return self._failed(RuntimeError("the job has cancelled its own task"), None)
            error: BaseException = RuntimeError(UNCANCELLED)
            error.__cause__ = cancelled
        except GeneratorExit as raised:
            if running_loop() is not host.loop or asyncio.current_task() is not self.task:
                raise  # This coroutine is being closed.
            error = raised
        except (Exception, SystemExit, BaseExceptionGroup) as raised:
            error = raised
        else:
            return self._done(value)

        from ..workers.jobs.job_workers import JobInterrupted

        try:
            if self.is_stopped or isinstance(error, JobInterrupted) or host.has_abandoned_work:
                return _HANDED_BACK  # Even a `lookup` that has found nothing may be due to the end of the drain.
            if not isinstance(error, Exception):
                error = RuntimeError(f"the job raised {error!r}").with_traceback(error.__traceback__)
            result = self._excused(error, store_failures) or self._judged(error)
        finally:
            del error  # Its traceback has this frame, so that would be a cycle.
        if result is not None:
            return result
        set_turn(None)  # Otherwise the connection to the new process would keep this attempt alive.
        await self._reserve(needs_new_process=True)
        return await self._call(envelope)

    async def run(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call the function under its timeout. The node's middleware is around this."""
        seconds = self._job._policy.timeout
        if self._host.tracer is not None:
            self._span = self._host.tracer.field() or ""
        with Patiently():  # Nothing rolls its effects back, so it waits for an absent lender instead of running again.
            calling = self._call_in_process(args, kwargs) if self._reservation else self._call_on_loop(args, kwargs)
            return await (calling if seconds is None else within(seconds, calling, self._timeout_error))

    def _timeout_error(self) -> Exception:
        number = self.grant.tries + 1
        what = (
            f"{self.cell.name}.{JOB_HANDLER}: try {number} of its step {JOB_HANDLER!r} "
            f"has not ended within its timeout of {self._job._policy.timeout} s"
        )
        return self.cell.error(CallTimeout, self.function.handler, what, MAYBE_EXECUTED)

    def _facts(self) -> AttemptFacts:
        job = self._job
        carried = names_of(self._host.router.carry)
        return AttemptFacts(job.name, self.grant.id, self.grant.tries + 1, job._policy.tries, self.django_task, carried)

    def _call_on_loop(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Awaitable[Any]:
        async def call() -> Any:
            with AttemptScope(self._facts(), self._emit_from_any_thread, self._take_item) as self._follow_ups:
                try:
                    return await self._job.__wrapped__(*args, **kwargs)
                finally:
                    self._emit_items_of_threads()

        return self._runner.pacing.timed(call())

    async def _call_in_process(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        assert self._reservation is not None
        values = addressed_values(variables_of(self._host.router.carry))
        result, self._follow_ups = await self._reservation.run(
            attempt_in_worker, self._facts().flat(), args, kwargs, values, on_item=self._take_item
        )
        return result

    # ---- what the function reports ----

    def emit(self, item: object) -> None:
        """Take an item for those who follow the job."""
        if self.cell.has_ended or running_loop() is not self._host.loop:
            raise RuntimeError(
                "emit() was called from another thread, or after the job's attempt has ended: "
                "let the job's own coroutine emit, or a task that it awaits"
            )
        try:
            encoded = encode_item(self._store, item, self._emitted_bytes, self._emitted_bytes + self.grant.event_bytes)
        except CodecError as refusal:
            raise CodecError(f"{self.cell.name}.{JOB_HANDLER}: its step {JOB_HANDLER!r} emits {refusal}") from None
        self._emitted_bytes += len(encoded) + OVERHEAD
        self.items.append(encoded)
        self._runner.on_items(self)

    def _emit_from_any_thread(self, item: object) -> None:
        if running_loop() is self._host.loop:
            self._emit_items_of_threads()
            self.emit(item)
        else:
            self._items_of_threads.append(item)
            self._host.loop.call_soon_threadsafe(self._emit_items_of_threads)

    def _emit_items_of_threads(self) -> None:
        """A quick thread's result can reach the job before the loop has run the callback for its item."""
        while self._items_of_threads:
            self.emit(self._items_of_threads.pop(0))

    def _take_item(self, item: object) -> None:
        """Take an emitted item or the details of a failure, which a worker process sends over the same channel."""
        if isinstance(item, FailureDetails):
            self._failure = item
        else:
            self.emit(item)

    # ---- judging the outcome ----

    def _done(self, value: object) -> AttemptResult:
        """Encode a result and the follow-ups. If that fails, another attempt would only repeat the effects."""
        try:
            encoded = self._encode_result(value)
            follow_ups = [self._encode_follow_up(one) for one in self._follow_ups]
            self._check_report_size(len(encoded) + sum(len(new[1]) for _, new in follow_ups))
        except (CodecError, StoreError) as error:
            return self._failed(error, None)
        stamp = self.function.result_stamp.noted_in(self._store.codec.field_history)
        return AttemptResult(DONE, encoded, result_stamp=stamp, follow_ups=follow_ups)

    def _check_report_size(self, size: int) -> None:
        """Refuse what no request could take to the ledger. That would hold up all the runner's other reports."""
        limit = self._runner.max_message_bytes
        if size > limit * _PART_OF_MESSAGE:
            raise CodecError(
                f"the result of the job {self.cell.name} and the jobs that it enqueues take {size} bytes, which is too "
                f"much for NodeConfig(max_message_bytes={limit}). Store the data elsewhere and pass references"
            )

    def _encode_result(self, value: object) -> bytes:
        codec = self._store.codec
        most = self._store.max_state_bytes
        try:
            encoded = codec.pack([value])
        except CodecError:
            why = str(codec.explain(value, "result"))
        else:
            if len(encoded) <= most:
                return encoded
            why = (
                f"it takes {len(encoded)} bytes, and the limit is NodeConfig(max_state_bytes={most}). "
                "Store the data elsewhere and return a reference"
            )
        raise CodecError(f"the result of the job {self.cell.name} cannot be stored: {why}")

    def _encode_follow_up(self, follow_up: FollowUp) -> tuple[str, tuple[Any, ...]]:
        name, id, args, kwargs, carried = follow_up
        codec = self._store.codec
        carry = self._host.router.carry
        # The function may have imported a job that only other nodes have.
        call = encode_call(defined_jobs.get(name) or name, id, args, kwargs, codec, self._store.max_state_bytes)
        with contextlib.nullcontext() if carry is None else carry.setting(carried):
            trace = self._span + current_values(carry)
        return name, tuple(self.function.job_in_call(id, call, trace))

    def _excused(self, error: Exception, store_failures_before: int) -> AttemptResult | None:
        """Spare the try if the cause is a deployment, an absent lender, or the job's own node.

        That node may be leaving, or have no lease. Any other unavailable actor may never return, and each repetition
        would have all the function's effects again.
        """
        host = self._host
        callee = error.actor if isinstance(error, CallError) else None
        patient_calls = host.router.patient_calls
        has_excuse = (
            host.is_leaving
            or not host.gate.is_open
            or (callee is not None and host.classes.may_be_restarting(callee.partition("[")[0]))
            or (isinstance(error, StoreError) and patient_calls is not None and patient_calls.excuses_delay())
        )
        if has_excuse and is_outage(error, has_store_failed=self._store.failures.count != store_failures_before):
            what = "a step has met an actor or a store that is away, and is called again"
            host.log.warning(what, actor=self.cell.name, step=JOB_HANDLER, error=str(error))
            return AttemptResult(
                WAITING, delay=pause_before_repetition(self.grant.outages + 1, LONGEST_PAUSE_OF_FUNCTION)
            )
        if self._reservation is not None and self._reservation.has_failed_after_sigterm:
            what = "a job has failed after a SIGTERM to all processes, and runs again without using a try"
            host.log.warning(what, **self._log_fields(), error=as_text(self._encode_failure(error)))
            return _HANDED_BACK
        return None

    def _judged(self, error: Exception) -> AttemptResult | None:
        """Return what follows from an exception. None means that the function is to be called in a new process."""
        if isinstance(error, CodecError) and self._reservation is not None:
            return self._failed(error, None)  # A value cannot leave the process.
        if self._reservation is not None and self._reservation.lacked_room:
            what = "a job has met job_memory in a used process, and runs again in a new one without using a try"
            self._host.log.warning(what, **self._log_fields())
            return None
        # A `Fatal` from another actor only says that the actor restarts, unless a workflow has ended with it.
        is_from_actor = self._reservation is None and "remote_traceback" in vars(error)
        if isinstance(error, Fatal) and (is_final_fatal(error) or not (is_from_actor or self._reservation)):
            return self._failed(error, None)
        try:
            pause = self._job._policy.pause(error, self.grant.tries + 1, _DEFAULT_BACKOFF, self._host.rng)
        except Exception as error_of_policy:  # The application's `retry_if` has raised, which ends the job.
            self._failure = None
            return self._failed(error_of_policy, None)
        return self._failed(error, pause)

    def _failed(self, error: Exception, pause: float | None) -> AttemptResult:
        """Return the result of an attempt that uses a try. After `pause` seconds there is another."""
        failure = self._stored_failure = self._encode_failure(error)
        text = as_text(failure)
        if pause is None:
            return AttemptResult(FAILED, encode(failure), text)
        what = "a step has failed, and is tried again"
        self._host.log.warning(what, **self._log_fields(), tries=self.grant.tries + 1, error=text)
        keep_traceback(failure)
        return AttemptResult(WAITING, encode(failure), text, delay=pause)

    def _encode_failure(self, error: Exception) -> list[Any]:
        """Return an exception's stored form, with the text and the traceback that the function's own had."""
        # With tblib, which Dask imports, the copy of a worker's exception has made-up frames of the job as well.
        of_worker = vars(error).get("remote_traceback")
        is_from_worker = self._reservation is not None and bool(of_worker)
        is_raised_by_node = is_from_worker or skip_modules(error.__traceback__, "ringcast.") is None
        # The frames of a timeout, a crash, or the copy of a worker's exception say nothing.
        error.with_traceback(None if is_raised_by_node else skip_modules(error.__traceback__, "ringcast."))
        class_name, message, traceback, body = self.function.stored_error(error)
        if is_raised_by_node and of_worker:
            traceback = printable(of_worker[-TEXT_MAX:])

        # The attempt may have ended with another error than the function's, such as a timeout at the same moment.
        is_stand_in = isinstance(error, RemoteError)  # Its text has the original's, behind the name of that class.
        if self._failure is not None and not is_stand_in:
            if self._failure.type_name == class_name:
                message = printable(self._failure.message[:TEXT_MAX])
            else:
                self._failure = None
        return [class_name, message, traceback, body]

    def _log_fields(self) -> dict[str, str]:
        task = {} if self.django_task is None else {"task": self.django_task}
        return {"actor": self.cell.name, "method": JOB_HANDLER, "step": JOB_HANDLER, **task}

    # ---- a job that has failed for good ----

    @property
    def _only_worker_has_sentry(self) -> bool:
        """Whether the attempt's process has a client, as from a ``job_initializer``, and the node has none."""
        has_details = self._failure is not None and self._failure.for_sentry is not None
        return has_details and self._reservation is not None and sentry.active_sdk() is None

    async def _log_failure(self) -> None:
        """Once the failure is saved, log it. It is an error, and so goes to Sentry, unless a caller gets it."""
        assert self._saved is not None
        host = self._host
        id = self.grant.id
        actor_class = self.function.actor_class
        failure = self._stored_failure
        fields = failure_fields(host, actor_class, id, self.django_task, as_text(failure))
        details = None if self._failure is None else self._failure.for_sentry
        try:
            is_heard = await self._saved
            with lines_of_job(host, actor_class, id):
                if is_heard:  # It is logged all the same, because the answer can still be lost on its way.
                    del fields["advice"]
                    host.log.warning("a run has failed, and its caller is told", **fields)
                    keep_traceback(failure)
                elif is_heard is not None:
                    tags = sentry_tags(self._job.name, id, self.django_task)
                    log_failed_job(host.log, fields, failure, self._store.codec, tags, details)
            if is_heard is False and details is not None and self._reservation and self._only_worker_has_sentry:
                with reporting_to("Sentry"):  # The process may have died by now.
                    await report_in_worker(self._reservation, fields, failure, self._store.codec, details)
        finally:
            self._release_process()

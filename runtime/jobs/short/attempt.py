"""`FirstAttempt`: calls the function of a short job, and lets the step of its woken actor join that call."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from ringcast._timing.clock import unix_time
from ringcast.errors import CodecError, NodeStopped, Unreachable
from ringcast.interpreter.event_loop import running_loop

from ....actors.call_limits import LimitedCalls, limited_calls
from ....actors.messages import Message
from ....actors.turn import Turn, set_turn
from ...activation.messages.envelope import Envelope
from ...durable.workflows.history.event_feed import encode_item
from ...durable.workflows.history.event_log import OVERHEAD
from ...durable.workflows.steps.calls import UNCANCELLED
from ..one_attempt import AttemptFacts, AttemptScope, FailureDetails, attempt_in_worker
from .queued_row import HANDLER

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell
    from ...isolation.job_workers import Reservation
    from ..current import FollowUp
    from ..job_actor import JobActor
    from .pacing import StartPacing


class AttemptTimeoutError(Exception):
    """The function has run for its ``timeout``. The step that joins the attempt raises `CallTimeout` instead."""


class AttemptOutcome(NamedTuple):
    """What the function has returned or raised."""

    result: Any = None
    error: BaseException | None = None


class FirstAttempt:
    """One call of a job's function, in a task that the `ShortJob` has started.

    Attributes:
        task: That task. It ends once the outcome is saved, or has been taken over.
        call: The job's arguments and trace.
        has_begun: Done once the function is called. Until then the job waits for a worker process or for its turn.
        outcome: Cancelled, like the other futures, if the task ends without one.
        joined: Done once the actor's step has taken the attempt over.
        began: The Unix time at which the function was called.
        ended: The Unix time at which it returned or raised.
        encoded_result: What the function has returned, if that can be stored.
        follow_ups: The jobs that the function has enqueued.
        failure: Set if the function itself has raised.
        reservation: The worker process of a plain function.
        limited_calls: See `TryScope`.
        store_failures_before: How many of the node's calls to its store had failed when the function was called.
    """

    task: asyncio.Task[None]

    def __init__(
        self,
        cell: DurableCell,
        call: Envelope,
        pacing: StartPacing,
        begin_step: Callable[[], Turn],
        wake: Callable[[], None],
    ) -> None:
        """`begin_step` is called just before the function, and returns its turn. `wake` starts the actor."""
        loop = cell.host.loop
        self.call = call
        self.has_begun: asyncio.Future[None] = loop.create_future()
        self.outcome: asyncio.Future[AttemptOutcome] = loop.create_future()
        self.joined: asyncio.Future[None] = loop.create_future()
        self.began = 0.0
        self.ended = 0.0
        self.encoded_result: bytes | None = None
        self.follow_ups: list[FollowUp] = []
        self.failure: FailureDetails | None = None
        self.reservation: Reservation | None = None
        self.limited_calls: LimitedCalls = {}
        self.store_failures_before = 0
        self._cell = cell
        self._job = cast("type[JobActor]", cell.actor_class.actor.cls).__ringcast_job__
        self._pacing = pacing
        self._begin_step = begin_step
        self._wake = wake
        self._emitted: list[bytes] = []
        """The encoded items that wait for the join."""
        self._emitted_bytes = 0
        self._forward: Callable[[object], object] | None = None
        """After the join, gives an item to the run's followers."""

    @property
    def is_plain_success(self) -> bool:
        """Whether the function has returned, and has left nothing but its result to save."""
        return self.encoded_result is not None and not self.follow_ups and not self._emitted

    # ---- making it ----

    async def make(self) -> None:
        """Call the function inside the node's tracing, carried variables and timing, and set `outcome`."""
        call = self.call
        wrapped = Envelope(_as_attempt(call.message), (self,), reply_to=call.reply_to, trace=call.trace)
        wrapped.cause = call.cause
        try:
            outcome = AttemptOutcome(await self._cell.host.invoke(self._cell, wrapped))
            self._encode(outcome.result)
        except asyncio.CancelledError as cancelled:
            if self.task.cancelling():
                raise
            outcome = AttemptOutcome(error=RuntimeError(UNCANCELLED))
            cast("RuntimeError", outcome.error).__cause__ = cancelled
        except (Exception, SystemExit, BaseExceptionGroup) as error:
            if isinstance(error, NodeStopped | Unreachable) and not self.has_begun.done():
                raise asyncio.CancelledError from None  # The node may not run it, which is no fault of the job.
            outcome = AttemptOutcome(error=error)
        self.ended = unix_time()
        self.outcome.set_result(outcome)

    def _encode(self, result: object) -> None:
        """Encode the result at once, because other jobs may change it before it is saved."""
        store = self._cell.store
        with contextlib.suppress(CodecError):  # The step that joins the attempt reports it.
            encoded = store.codec.pack([result])
            if len(encoded) <= store.max_state_bytes:
                self.encoded_result = encoded

    async def _call_in_time(self) -> Any:
        cell = self._cell
        job = self._job
        if not job._is_async:
            self.reservation = await cell.host.isolation.job_workers.reserve(job.name, job, cell)
        elif self._pacing.is_needed:
            await self._pacing.wait_for_turn()
            await cell.host.lease_watch.permit()  # The lease may have run out meanwhile.
        self.began = unix_time()
        self.store_failures_before = cell.store.failures.count
        self.has_begun.set_result(None)
        limited_calls.set(self.limited_calls)
        set_turn(self._begin_step())
        timeout = None if job._policy.timeout is None else asyncio.timeout(job._policy.timeout)
        try:
            async with timeout or contextlib.nullcontext():
                result = await self._pacing.timed(self._call_function())
        except TimeoutError:
            if timeout is None or not timeout.expired():
                raise  # The function itself has raised it.
            raise AttemptTimeoutError(f"the job {job.name} has not ended within its timeout") from None
        set_turn(None)
        return result

    async def _call_function(self) -> Any:
        job = self._job
        args = tuple(self.call.args)
        kwargs = self.call.kwargs or {}
        attempt = AttemptFacts(job.name, str(self._cell.key), 1, job._policy.tries)
        if self.reservation is None:
            with AttemptScope(attempt, self._emit_from_any_thread, self._take_item) as self.follow_ups:
                return await job.__wrapped__(*args, **kwargs)
        running = self.reservation.run(attempt_in_worker, attempt, args, kwargs, on_item=self._take_item)
        result, self.follow_ups = await running
        self.reservation.release()  # After a failure it stays, since only that process may be able to tell Sentry.
        return result

    def close(self) -> None:
        """Follow the end of the task."""
        if self.reservation is not None and not self.joined.done():
            self.reservation.release()
        self.has_begun.cancel()
        self.outcome.cancel()
        self.joined.cancel()
        # These lead back to the job and to the actor's run, which only the garbage collector could otherwise free.
        self._forward = None
        del self._begin_step, self._wake

    # ---- emitted items ----

    def emit(self, item: object) -> None:
        """Give an item to the run's followers, or keep it until the actor is there. Raise as `TryScope` would."""
        cell = self._cell
        if self.outcome.done() or running_loop() is not cell.host.loop:
            raise RuntimeError(
                f"emit() was called from another thread, or after the attempt of the step {HANDLER!r} has ended: "
                "let the step's own coroutine emit, or a task that it awaits"
            )
        if self._forward is not None:
            self._forward(item)
            return
        try:
            encoded = encode_item(cell.store, item, self._emitted_bytes, self._emitted_bytes)
        except CodecError as refusal:
            raise CodecError(f"{cell.name}.{HANDLER}: its step {HANDLER!r} emits {refusal}") from None
        self._emitted.append(encoded)
        self._emitted_bytes += len(encoded) + OVERHEAD
        self._wake()

    def _emit_from_any_thread(self, item: object) -> None:
        loop = self._cell.host.loop
        if running_loop() is loop:
            self.emit(item)
        else:
            loop.call_soon_threadsafe(self.emit, item)

    def _take_item(self, item: object) -> None:
        if isinstance(item, FailureDetails):
            self.failure = item
        else:
            self.emit(item)

    # ---- joining it ----

    async def join(
        self, emit: Callable[[object], object], add_encoded: Callable[[bytes], object]
    ) -> AttemptOutcome | None:
        """Wait for the outcome as if this task made the attempt. None means that it was interrupted.

        `add_encoded` gets the items that were emitted so far, and `emit` the later ones. The caller must release the
        `reservation`.
        """
        if self.task.done():
            return None
        for encoded in self._emitted:
            add_encoded(encoded)
        self._forward = emit
        self.joined.set_result(None)

        cancellation: asyncio.CancelledError | None = None
        while not self.outcome.done():
            try:
                await asyncio.wait([self.outcome])
            except asyncio.CancelledError as cancelled:
                # The task may be at its own timeout. A second cancellation would interrupt the function's clean-up.
                if cancellation is not None or not self.task.cancelling():
                    self.task.cancel()
                cancellation = cancelled
        if not self.outcome.cancelled():
            return self.outcome.result()
        if cancellation is not None:
            raise cancellation
        return None

    async def abort(self) -> None:
        """Cancel the attempt, and wait until its coroutine or its process is gone."""
        if not self.task.done():
            if not self.task.cancelling():
                self.task.cancel()
            await asyncio.wait([self.task])


@lru_cache(256)
def _as_attempt(handler: Message) -> Message:
    """Return a job's handler with another function, whose only argument is the attempt."""

    async def call(_actor: None, attempt: FirstAttempt) -> Any:
        return await attempt._call_in_time()

    return replace(handler, function=call)

"""`JoiningAttempts`: the step of a job, whose first attempt may have begun before its actor."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

from ....actors.step_policy import StepPolicy
from ....actors.turn import running_turn
from ...activation.messages.delivery import WorkflowReplyTarget
from ...durable.workflows.history.records import StepRecord
from ...durable.workflows.replay.active_step import ActiveStep
from ...durable.workflows.replay.execution import Execution
from ...durable.workflows.steps.calls import StepCall
from ...workers.jobs.job_workers import JobInterrupted
from ..attempts import AttemptInterrupted, JobAttempts
from .attempt import AttemptPhase, AttemptTimeoutError, FirstAttempt
from .queued_row import HANDLER

if TYPE_CHECKING:
    from .job import ShortJob


class JoiningAttempts(JobAttempts):
    """Takes the outcome of a short job's attempt as if it had made that itself. All else is left to `JobAttempts`."""

    __slots__ = ("_first",)

    def __init__(self, execution: Execution, call: Callable[[], Any], policy: StepPolicy) -> None:
        super().__init__(execution, call, policy)
        self._first: FirstAttempt | None = None
        """The attempt that the present try joins."""

    async def _make_try(self, step: ActiveStep) -> bool:
        short_job = cast("ShortJob | None", self._cell.short_job)
        first = None if short_job is None else short_job.handover.take_attempt()
        if first is None:
            return await super()._make_try(step)
        self._first = first
        try:
            await first.wait_for_start()  # Like any wait for a process, this lies outside the try.
            if first.phase is AttemptPhase.INTERRUPTED:
                return False
            self._reservation = first.reservation
            step.record = step.record.timed(first.began, is_over=False)
            return await StepCall._make_try(self, step)
        except AttemptInterrupted:
            return False
        finally:
            self._first = None
            if not first.is_joined:
                await first.abort()
            elif first.reservation is not None:
                first.reservation.release()

    def _with_timeout(self, calling: Awaitable[Any], record: StepRecord) -> Awaitable[Any]:
        """Leave the ``timeout`` to the first attempt, which has counted it from its own beginning."""
        return super()._with_timeout(calling, record) if self._first is None else self._join(calling, record)

    async def _join(self, calling: Awaitable[Any], record: StepRecord) -> Any:
        try:
            return await calling
        except AttemptTimeoutError:
            pass
        assert self._policy.timeout is not None
        raise self._timeout_error(self._policy.timeout, record)

    async def _call(self, call: Callable[[], Any]) -> Any:
        first = self._first
        if first is None:
            return await super()._call(call)
        turn = running_turn()
        assert turn is not None, "this runs in the `TryScope`"
        emit = cast("WorkflowReplyTarget", turn.envelope.reply_to).emit
        assert emit is not None
        outcome = await first.join(emit, self._add_emitted)
        self._failure = first.failure
        self._follow_ups = first.follow_ups
        if self._reservation is not None and not self._only_worker_has_sentry:
            self._reservation.release()
        if outcome is None or (self._reservation is not None and isinstance(outcome.error, JobInterrupted)):
            raise AttemptInterrupted
        if outcome.error is not None:
            try:
                raise outcome.error
            finally:
                del outcome  # The error's traceback has this frame, so that would be a cycle.
        return outcome.result

    def _done(self, record: StepRecord, result: object) -> StepRecord:
        first = self._first
        if first is None or first.encoded_result is None:
            return super()._done(record, result)
        return record.done(first.encoded_result)

    def _add_emitted(self, encoded: bytes) -> None:
        self._execution.run.feed().add(HANDLER, encoded)

"""`ActorHandover`: passes a short job to the actor that starts in its cell, without interrupting the function.

The cell starts its actor as any other does, whether `ActorWaker` or a message has caused that. On the way it calls:

1. `release_row`. Then the cell claims and reads the row.
2. `continue_activation`. Then the cell loads the job as a workflow run, which the row shows as queued.
3. `update_run`, which saves that the run has started. Then the actor takes messages, and executes the run.
4. `take_attempt`, from the run's step. Then the step joins the attempt; see `joining`.

If the start fails, the next one begins at 1 again. A job without an attempt simply stays queued, now with an actor.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from .states import ShortJobAction, ShortJobEvent

if TYPE_CHECKING:
    from ...durable.workflows.lifecycle.run import WorkflowRun
    from .attempt import FirstAttempt
    from .job import ShortJob


class ActorHandover:
    """The steps of one job's hand-over, in their order. It implements `ActorHandoverPort`, and has no state itself."""

    __slots__ = ("_cell", "_job")

    def __init__(self, job: ShortJob) -> None:
        self._job = job
        self._cell = job.cell

    async def release_row(self) -> None:
        """Step 1: stop using the row, and wait for any request that could collide with the actor's claim."""
        self._job.apply(ShortJobEvent.ACTOR_STARTING)
        await self._job.storage.wait_until_quiet()

    def continue_activation(self) -> None:
        """Step 2: make the actor part of the activation in which the function began, instead of a new one.

        The function thus keeps its epoch, and its turn stays valid.
        """
        attempt = self._job.attempt
        if attempt is not None:
            self._cell.epoch = attempt.epoch
            self._cell.first_turn = 0  # The cell was new, so none of its turns belongs to an earlier activation.

    async def update_run(self) -> None:
        """Step 3: give the loaded run what its row lacks: the waiting handles, the trace, and that it has started."""
        job = self._job
        attempt = job.attempt
        job.cancel_timers()
        job.release_waiters()
        if job.is_result_awaited:
            await asyncio.sleep(0)  # The handles attach to the run before it can fail, and so hear of a failure.

        run = self._loaded_run()
        if run is not None:
            run.cause = job.trace_cause
        action = job.apply(ShortJobEvent.ACTOR_LOADED)
        if attempt is None or action is not ShortJobAction.HAND_OVER_ATTEMPT:
            return
        if run is not None and run.extras.ticket == job.row.ticket:
            self._share_span(run, attempt)
            await self._save_start(run, attempt)
        else:
            await self._discard(attempt)

    def take_attempt(self) -> FirstAttempt | None:
        """Step 4: return the attempt for the run's step to join. None means that the step must make its own."""
        attempt = self._job.attempt
        if attempt is None or not attempt.can_be_joined:
            return None
        run = self._loaded_run()
        if run is not None:
            run.cause = self._job.trace_cause  # This undoes `_share_span`, so that a retry gets a span of its own.
        # After the join, the step's turn stands for the attempt, and passes a cancellation on to it.
        attempt.call_after_join_or_end(attempt.turn.end)
        return attempt

    # ---- parts of these steps ----

    def _loaded_run(self) -> WorkflowRun | None:
        """Return the actor's record of this job. It has none if the job was never saved, or is archived."""
        runs = self._cell.runs
        run_id = self._job.run_id
        return None if runs is None or run_id is None else runs.table.get(run_id)

    def _share_span(self, run: WorkflowRun, attempt: FirstAttempt) -> None:
        """Let the run execute in the tracing span of the attempt, so that a trace shows the job only once."""
        tracer = self._cell.host.tracer
        if tracer is not None and attempt.call.cause is not None and not attempt.task.done():
            run.cause = tracer.cause_within(attempt.call.cause)

    async def _save_start(self, run: WorkflowRun, attempt: FirstAttempt) -> None:
        """Save that the run holds its slot, before any message can find a running job described as queued."""
        cell = self._cell
        runs = cell.open_runs()

        def mark_as_started() -> None:
            runs.stage_slot(self._job.entry, is_limited=True)

        runs.writer.save_soon(mark_as_started, run)
        while cell.requests:  # The writer has requested a turn, which a cell that is still starting would not run yet.
            await cell.run_requested_turn()
        attempt.status_settled.set()

    async def _discard(self, attempt: FirstAttempt) -> None:
        """End an attempt whose job is no longer queued in the row, so that no step will join it.

        This happens if the write of its result was reported as failed, but was applied after all.
        """
        if not attempt.task.done() and attempt.is_plain_success:
            self._job.report_success(attempt)
        await attempt.abort()

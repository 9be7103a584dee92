"""`ForcedEnds`: ends a run for ``cancel(force=True)``, in any status and without compensation.

The request is saved first, as a cancellation with a mark. So if the node crashes before the run's end is saved, the
next activation ends it.
"""

import asyncio

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, RunCancelled

from ..actor_host import ActorHost
from ..history.format import cancellations
from .finisher import RunFinisher
from .run import WorkflowRun

CHILDREN_TIMEOUT = 5.0
"""The most seconds for which ``children=True`` delays a forced end: first to find the children, then to reach them."""


def has_forced_cancellation(run: WorkflowRun) -> bool:
    """Return whether a run's saved history has a cancellation with ``force=True``."""
    return run.header.is_cancelled and any(request.force for request in cancellations(run.records.values()))


class ForcedEnds:
    """Ends the runs of one activation that were cancelled by force."""

    def __init__(self, actor: ActorHost, finisher: RunFinisher) -> None:
        self._actor = actor
        self._finisher = finisher

    def end(self, run: WorkflowRun) -> None:
        """End a run whose forced cancellation is saved. From now on it starts no step."""
        run.is_forced = True
        if run.execution is not None:
            run.execution.is_forced = True
        # Children are found through an execution. A run that is failed, blocked or queued gets none if it has none yet.
        has_run_here = run.execution is not None or (run.stop_reason is None and not run.metadata.is_queued)
        if has_run_here and any(request.children for request in cancellations(run.records.values())):
            self._actor.background(self._cancel_children_and_finish(run))
        else:
            self._finish(run)

    async def _cancel_children_and_finish(self, run: WorkflowRun) -> None:
        """For ``force=True`` with ``children=True``: give the run's children an ordinary cancellation, then end it.

        Both waits are bounded, because a forced end must not depend on a slow replay or on an unavailable child.
        """
        # The history does not say which actor a step has called. Only a replay finds that out.
        deadline = monotonic() + CHILDREN_TIMEOUT
        while not _has_reached_its_steps(run) and monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        if not self._actor.is_serving:
            return  # The next activation starts over.

        execution = run.execution
        if execution is not None:
            children = execution.children
            # First the children of steps that have ended without them, as after a timeout. Then those of the steps
            # under way. `cancel` does nothing for a step that has no child.
            children.cancel_left_behind()
            for step in execution.steps.values():
                if not step.record.has_result:
                    children.cancel(step)
            execution.evict(has_ended=True)
            if children.requests:
                # A request that takes longer goes on for as long as this node lives.
                await asyncio.wait(children.requests, timeout=CHILDREN_TIMEOUT)
        if self._actor.is_serving:
            self._finish(run)

    def _finish(self, run: WorkflowRun) -> None:
        """Cut off a run's steps, and have it saved as cancelled. That also starts the next run in its queue."""
        if run.execution is not None:
            run.execution.evict(has_ended=True)
        actor = self._actor
        method = run.header.method
        actor.log.info("a run is ended by force, without compensation", actor=actor.name, method=method, id=run.id)
        what = f"{actor.name}.{method} was cancelled by force, without compensation"
        error = RunCancelled(what, certainty=MAYBE_EXECUTED, actor=actor.name, method=method, node=actor.node_id)
        self._finisher.finish(run, None, error)


def _has_reached_its_steps(run: WorkflowRun) -> bool:
    """Return whether a run's replay has come as far as it can, so that its execution knows the steps under way."""
    # A run with a `stop_reason` is failed or blocked, and will get no execution.
    if run.execution is None:
        return run.stop_reason is not None  # Otherwise it is about to be resumed, or its history is being read.
    return not run.execution.is_replaying

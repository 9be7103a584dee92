"""`ChildJobStep`: the step with which a workflow enqueues a job, and waits for it as for a child workflow."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, cast

from ...actors.actor import Actor
from ...actors.step_policy import StepPolicy
from ..durable.workflows.history.records import call_key
from ..durable.workflows.replay.active_step import ActiveStep
from ..durable.workflows.replay.execution import Execution
from ..durable.workflows.steps.calls import StepCall
from ..durable.workflows.steps.targets import StepTarget
from .definition import AnyJob


class ChildJobStep(StepCall):
    """Asks the actor whose key is the step's own idempotency key, so that each replay finds the same job.

    That key changes when the job has failed and the step is tried again, so the target is chosen before each use.
    """

    __slots__ = ("_job_call",)

    def __init__(self, execution: Execution, call: Callable[[], Any], policy: StepPolicy) -> None:
        """`call` is a `partial` of the job and its arguments."""
        super().__init__(execution, call, policy)
        self._job_call = cast("partial[Any]", call)

    async def __call__(self, step: ActiveStep) -> None:
        """Continue the step from its last record."""
        self._choose_target(step)
        await super().__call__(step)

    @property
    def has_child(self) -> bool:
        """True, even before a target is chosen."""
        return True

    def cancel_child(self, step: ActiveStep) -> Coroutine[Any, Any, None] | None:
        """Return a coroutine that cancels the job, if a new cancellation is meant for it."""
        self._choose_target(step)
        return super().cancel_child(step)

    async def _wait_before_try(self, step: ActiveStep) -> None:
        await super()._wait_before_try(step)
        self._choose_target(step)

    def _choose_target(self, step: ActiveStep) -> None:
        job = cast("AnyJob", self._job_call.func)
        if job._idempotency_key is None:
            id = call_key(self._execution.run.step_id(step.record.name), step.record.attempt)
        else:
            id = job._new_id()
        context = cast("Actor", self._actor.instance).context
        message = job._to_ask(context.ref, self._job_call.keywords, id)
        ask = partial(message.method, *self._job_call.args, **message.kwargs)
        self._target = StepTarget(ask, self._actor, once=self._policy.once)

"""Generates the durable class behind a function with ``@job``."""

from __future__ import annotations

import functools
import inspect
import sys
import types
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, ClassVar

from ...actors.actor import forget_class
from ...actors.durable import DurableActor
from ...actors.naming import MAIN_MODULES, given_names, named_classes
from ...actors.placement import Placement
from ...actors.signatures import signature

if TYPE_CHECKING:
    from ..durable.durable_cell import DurableCell
    from .definition import AnyJob
    from .failures import JobFailures

STEP_NAME = "run"
"""The name of a job's only step. It is stored."""


class JobActor(DurableActor[str | None]):
    """The base of the generated classes, which add the workflow ``run``.

    An actor is one job, and has no state. The exception is the actor that keeps the function's schedule, whose state is
    the id of the last job that it has enqueued.

    The methods import what they need, so that a worker process can import a job without the engine.
    """

    __ringcast_job__: ClassVar[AnyJob]

    def initial_state(self) -> str | None:
        """Return None, for no scheduled job."""
        return None

    # Classes without a schedule have these handlers too. Otherwise a deployment that adds or removes a schedule would
    # move all jobs to the nodes that have it.
    async def tick(self) -> None:
        """Enqueue the scheduled job. A reminder calls this."""
        from .schedules import enqueue_scheduled

        await enqueue_scheduled(self)

    async def reschedule(self) -> None:
        """Store the schedule of a job that is sent by value."""
        from .schedules import store_schedule

        await store_schedule(self)

    async def _run(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        from .short.joining import JoiningAttempts

        job = self.__ringcast_job__
        call = functools.partial(job.__wrapped__, *args, **kwargs)
        return await self.context._steps("step()").step(STEP_NAME, call, job._policy, JoiningAttempts)

    @classmethod
    def _failures(cls, cell: DurableCell) -> JobFailures:
        from .failures import JobFailures

        return JobFailures(cls.__ringcast_job__, cell)


forget_class(JobActor)


def workflow_for(function: Callable[..., Any]) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Return a handler that runs its actor's job, and shows the parameters and type hints of `function`."""

    async def run(actor: JobActor, /, *args: Any, **kwargs: Any) -> Any:
        return await actor._run(args, kwargs)

    functools.update_wrapper(run, function, updated=())
    run.__name__ = "run"
    declared = signature(function)
    actor = inspect.Parameter("_job_actor", inspect.Parameter.POSITIONAL_ONLY)
    vars(run)["__signature__"] = declared.replace(parameters=[actor, *declared.parameters.values()])
    return run


def generate_class(job: AnyJob, module: str | None, placement: Placement, *, expose: bool) -> type[JobActor]:
    """Return a new class for a job. Raise `TypeError` if an option is invalid.

    `module` is the one whose top-level code defines the job, or None if a function does.
    """
    # A node hosts a class only if it can find that by name, which is usually through the job in its module. If the job
    # cannot be imported, neither can the class, which is then sent by value like any other.
    qualname = job.__qualname__
    # As in `export_later = job(export)`, or with a decorator that lacks `functools.wraps`:
    keeps_own_name = getattr(sys.modules.get(job.__module__), qualname, None) is job.__wrapped__
    has_other_name = keeps_own_name or (module is not None and module not in MAIN_MODULES and "<" in qualname)
    body = {
        "__module__": module or job.__module__,
        "__qualname__": f"{job.__name__ if has_other_name else qualname}.actor_class",
        "__doc__": job.__doc__,
        "__ringcast_job__": job,
        "run": job._workflow,
    }
    keywords = {"name": job.name, "placement": placement, "expose": expose}
    cls: type[JobActor] = types.new_class("actor_class", (JobActor,), keywords, lambda empty: empty.update(body))
    if has_other_name:
        given_names[cls] = f"job {job.name}"
        named_classes[given_names[cls]] = cls
    return cls

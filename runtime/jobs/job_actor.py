"""Generates the durable class behind a function with ``@job``."""

import functools
import inspect
import sys
import types
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, ClassVar, cast

from ...actors.actor import forget_class
from ...actors.durable import DurableActor
from ...actors.job_target import JOB_HANDLER
from ...actors.naming import MAIN_MODULES, given_names, named_classes
from ...actors.placement import Placement
from ...actors.signatures import signature

if TYPE_CHECKING:
    from .definition import AnyJob


class JobActor(DurableActor[None]):
    """The base of the generated classes, which add the workflow ``run``.

    Members announce a function by its class, and refs to that class address its jobs. It is durable to its callers,
    because what they ask is saved. But the function's ledger has the jobs, so no actor has a row; see `address`.
    """

    __ringcast_job__: ClassVar[AnyJob]

    # 0.12 kept each job in a row of schema 1. The higher one gives all keys to the nodes that have a ledger.
    schema = 2

    def initial_state(self) -> None:
        """Return None, because it has no state."""


forget_class(JobActor)


def job_of(cls: type) -> AnyJob:
    """Return the function for which a class was generated."""
    return cast("type[JobActor]", cls).__ringcast_job__


def workflow_for(function: Callable[..., Any]) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Return a handler that shows the parameters and type hints of `function`. Callers are checked against it."""

    async def run(actor: JobActor, /, *args: Any, **kwargs: Any) -> Any:
        # An attempt runs the job instead. Only a node of 0.12 calls this, if the class was sent there by value, and
        # its `JobActor` has that method. Until 0.14.
        return await cast("Any", actor)._run(args, kwargs)

    functools.update_wrapper(run, function, updated=())
    run.__name__ = JOB_HANDLER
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
        JOB_HANDLER: job._workflow,
    }
    keywords = {"name": job.name, "placement": placement, "expose": expose}
    cls: type[JobActor] = types.new_class("actor_class", (JobActor,), keywords, lambda empty: empty.update(body))
    if has_other_name:
        given_names[cls] = f"job {job.name}"
        named_classes[given_names[cls]] = cls
    return cls

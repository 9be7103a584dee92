"""Defines the job of each queue. Each is an attribute of this module, so that worker processes can import it."""

import threading
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from ringcast.errors import ConfigError

from ...actors.concurrency import Concurrency
from ...actors.task_calls import TaskCall
from ...runtime.jobs.definition import AnyJob, job
from .attempt import attempt_task, may_retry
from .functions import has_task
from .library import task_backends

_OPTIONS = ("concurrency", "tries", "backoff", "timeout", "keep", "placement")
_FORM_OF_OPTIONS = "map names from QUEUES to their options, as in {'default': {'tries': 3}}"
_DEFAULT_KEEP = 86_400.0
_ATTRIBUTE_PREFIX = "job_of_"


class _DefinedQueue(NamedTuple):
    alias: str
    options: dict[str, Any]
    job: AnyJob


_queues: dict[str, _DefinedQueue] = {}
"""The queues by the names of their jobs. Django creates a backend for each thread, and these must share their jobs."""
_defining = threading.Lock()


def check_queues(alias: str, queues: object) -> None:
    """Raise `ImproperlyConfigured` unless a backend's ``QUEUES`` lists some queues."""
    if not queues or isinstance(queues, str) or not isinstance(queues, Iterable):
        raise ImproperlyConfigured(
            f"TASKS[{alias!r}]['QUEUES'] must list the queues' names, because a worker must know them"
        )


def jobs_of_backend(alias: str, queues: Any, options: Any) -> dict[str, AnyJob]:
    """Return the job of each queue, given a backend's ``QUEUES`` and ``OPTIONS``, or raise `ImproperlyConfigured`."""
    setting = f"TASKS[{alias!r}]"
    check_queues(alias, queues)
    if not isinstance(options, Mapping):
        raise ImproperlyConfigured(f"{setting}['OPTIONS'] is {options!r}, but it must {_FORM_OF_OPTIONS}")
    for queue, of_queue in options.items():
        if queue not in queues or not isinstance(of_queue, Mapping):
            raise ImproperlyConfigured(
                f"{setting}['OPTIONS'] has {queue!r}: {of_queue!r}, but it must {_FORM_OF_OPTIONS}"
            )
        for name in of_queue:
            if name not in _OPTIONS:
                raise ImproperlyConfigured(
                    f"{setting}['OPTIONS'][{queue!r}] has {name!r}, but a queue takes only {', '.join(_OPTIONS)}"
                )
    with _defining:
        return {queue: _job_of_queue(alias, queue, dict(options.get(queue, {}))) for queue in queues}


def _job_of_queue(alias: str, queue: str, options: dict[str, Any]) -> AnyJob:
    name = f"tasks.{queue}" if alias == "default" else f"tasks.{alias}.{queue}"
    known = _queues.get(name)
    if known is not None and known.alias != alias:
        raise ImproperlyConfigured(
            f"TASKS[{known.alias!r}] and TASKS[{alias!r}] both have a queue whose job is {name}: rename one of them"
        )
    if known is None or known.options != options:  # A test may override the settings.
        try:
            known = _queues[name] = _DefinedQueue(alias, options, _define(name, alias, queue, **options))
        except (ConfigError, TypeError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}], queue {queue!r}: {error}") from None
    return known.job


def _define(
    name: str, alias: str, queue: str, concurrency: int | None = None, keep: Any = None, **options: Any
) -> AnyJob:
    def run(task: str, args: Any, kwargs: Any, priority: int, enqueued_at: float, run_after: float | None) -> Any:
        call = TaskCall(task, args, kwargs, priority, enqueued_at, run_after)
        return attempt_task(task_backends[alias], queue, name, call)

    run.__qualname__ = _ATTRIBUTE_PREFIX + name.encode().hex()
    globals().setdefault(run.__qualname__, None)  # `job` looks this name up, which must not call `__getattr__`.
    defined: AnyJob = job(
        name=name,
        concurrency=Concurrency(concurrency, priority="priority"),
        keep=_DEFAULT_KEEP if keep is None else keep,  # Only an explicit value retains the arguments.
        retry_if=may_retry,
        **options,
    )(run)
    defined._is_task_queue = True
    defined._has_task = has_task
    globals()[run.__qualname__] = defined
    return defined


def __getattr__(name: str) -> Any:
    """Define a queue's job when a worker process imports it.

    This is needed if the settings name a subclass of `TaskBackend`, which the app does not recognise at its start.
    """
    if name.startswith(_ATTRIBUTE_PREFIX):
        task_backends.all()
    if name not in globals():
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return globals()[name]

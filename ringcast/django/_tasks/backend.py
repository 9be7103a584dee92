"""`TaskBackend`: enqueues Django's tasks as jobs, and reads their results from the store."""

import time
import uuid
from collections.abc import Mapping, Sequence
from typing import Any

from django.apps import apps
from django.core import checks

from ...actors.task_calls import TaskCall
from ...runtime.jobs.definition import AnyJob
from ...runtime.jobs.stored_job import StoredJob
from .._eager import EagerJob
from .._sending import find_sent_job, is_eager, require_default_transaction, send
from .library import BaseTaskBackend, ResultDoesNotExist
from .queues import check_queues, jobs_of_backend
from .results import stored_task, task_result, through_json, update_result
from .signals import signals_named


class TaskBackend(BaseTaskBackend):  # type: ignore[misc]  # Django has no annotations
    """A backend for ``django.tasks`` and its backport ``django_tasks``, whose worker is ``manage.py ringcast up``.

    Name it in the setting ``TASKS``. ``OPTIONS`` maps the name of a queue to its ``concurrency``, ``tries``,
    ``backoff``, ``timeout``, ``keep`` and ``placement``, which are those of ``@job``.

    A result's id has 32 hexadecimal digits without hyphens, so a route needs ``<str:…>`` for it. ``task_started`` and
    ``task_finished`` are sent around each attempt, in its process, so a killed one sends no ``task_finished``. With a
    subclass of this backend, some ``tasks.py`` must import a task, so that the worker learns of the queues.
    """

    supports_async_task = True
    supports_defer = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        # A setting that is None counts as missing. Django would fail on it without naming the setting.
        params = {name: value for name, value in params.items() if value is not None}
        if "QUEUES" in params:
            check_queues(alias, params["QUEUES"])
        super().__init__(alias, params)  # A further base of a subclass may change `queues` and `options`.
        options = getattr(self, "options", params.get("OPTIONS", {}))  # Old versions of django-tasks do not keep them.
        self._jobs = jobs_of_backend(alias, params.get("QUEUES", self.queues), options)

    @property
    def supports_get_result(self) -> bool:
        """Whether results are stored, which they are not with ``RINGCAST_EAGER``."""
        return not is_eager()

    def enqueue(self, task: Any, args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        """Store a task in the current transaction of the default database, and return its ``TaskResult``."""
        self.validate_task(task)
        require_default_transaction(task.module_path)
        call = TaskCall(
            task=task.module_path,
            args=through_json(args),
            kwargs=through_json(kwargs),
            priority=int(task.priority),
            enqueued_at=time.time(),
            run_after=None if task.run_after is None else task.run_after.timestamp(),
        )
        job = self._jobs[task.queue_name]
        if call.run_after is not None:
            job = job.using(delay=call.run_after - call.enqueued_at)
        if is_eager():
            return self._run_eagerly(task, job, call)
        return self._announce(task, send(job, *call), StoredJob(job.name, call))

    def _announce(self, task: Any, id: str, job: StoredJob) -> Any:
        """Send Django's signal ``task_enqueued``, and return the new task's ``TaskResult``."""
        result = task_result(task, id, job)
        for signal in signals_named("task_enqueued", type(self)):
            signal.send(type(self), task_result=result)
        return result

    def _run_eagerly(self, task: Any, job: AnyJob, call: TaskCall) -> Any:
        """Run a task in this thread after the commit, for ``RINGCAST_EAGER``. Its result is updated in place."""
        id = job._new_id()
        eager = EagerJob(job, id, call, job._with_delay({}))
        result = self._announce(task, id, StoredJob(job.name, call))

        def complete(value: object) -> None:  # The caller cannot refresh its result.
            began = call.enqueued_at
            done = StoredJob(job.name, call, "done", attempts=1, first_began=began, last_began=began)
            update_result(result, done._replace(ended=time.time(), result=value))

        eager.run_after_commit(complete)
        return result

    def get_result(self, result_id: str) -> Any:
        """Read a task's ``TaskResult`` on Django's connection. This needs no worker, and changes nothing."""
        if not self.supports_get_result:
            raise NotImplementedError("results cannot be retrieved or refreshed while RINGCAST_EAGER is set")
        queues = {job.name: queue for queue, job in self._jobs.items()}
        id = _job_id(result_id)
        job = find_sent_job(list(queues), id)
        if job is None:
            raise ResultDoesNotExist(result_id)
        return task_result(stored_task(self, queues[job.name], TaskCall(*job.args)), id, job)

    def check(self, **kwargs: Any) -> list[Any]:
        """Report to ``manage.py check`` if the app is missing."""
        if apps.is_installed("ringcast.django"):
            return []
        message = f"TASKS[{self.alias!r}] uses ringcast, but its app is not installed."
        return [checks.Error(message, hint="Add 'ringcast.django' to INSTALLED_APPS.", id="ringcast.E001")]


def _job_id(result_id: object) -> str:
    """Return an id as it is stored, with 32 bare digits. A ``UUIDField`` accepts those, but returns another form."""
    try:
        return uuid.UUID(str(result_id)).hex
    except ValueError:
        return str(result_id)

"""One attempt of a task, with Django's context and signals."""

import contextlib
import copy
import time
from traceback import format_exception
from typing import Any

from django.db import Error as DatabaseError

from ringcast.errors import RingcastError
from ringcast.system.sigterm_guard import is_failure_after_sigterm

from ...actors.supervision import Fatal
from ...actors.task_calls import TaskCall
from ...runtime.codec.exceptions import text_of, type_name_of
from ...runtime.jobs.current import CurrentJob, current_job
from ...runtime.jobs.stored_job import StoredFailure, StoredJob
from ...runtime.workers.dedicated.job_memory import is_repeated_for_memory
from .._sending import find_sent_job
from .functions import takes_context
from .library import base
from .results import stored_task, task_result, through_json
from .signals import signals_named

_HAS_RETURNED = "The task has returned this value, so it is not tried again."
"""The note of an exception that a task's value has caused. Unlike an attribute, it always reaches the node."""


def may_retry(error: Exception) -> bool:
    """Return whether an attempt has failed before its task returned. Otherwise, another would only repeat the work."""
    return _HAS_RETURNED not in getattr(error, "__notes__", ())


def attempt_task(backend: Any, queue: str, job_name: str, call: TaskCall) -> Any:
    """Call a task's function as the current job, and return its value."""
    current = current_job()
    assert current is not None, "only a queue's job calls this"
    task = stored_task(backend, queue, call)

    def announce(name: str, job: StoredJob) -> Any:
        result = task_result(task, current.id, job)
        for signal in signals_named(name, type(backend)):
            # A receiver's exception is logged. It must not fail, and so repeat, a task that has done its work.
            signal.send_robust(type(backend), task_result=result)
        return result

    running = _running_job(job_name, call, current)
    started = announce("task_started", running)
    context = [base.TaskContext(task_result=started)] if takes_context(task) else []
    # The function may change its arguments, and the result for `task_finished` accepts only values of JSON.
    args, kwargs = copy.deepcopy((call.args, call.kwargs))
    try:
        value = _storable(task.call(*context, *args, **kwargs))
    except BaseException as error:
        failure = StoredFailure(type_name_of(error), text_of(error), "".join(format_exception(error)))
        is_final = isinstance(error, Fatal) or (isinstance(error, Exception) and not may_retry(error))
        has_try_left = current.attempt < current.tries and not is_final
        # In the other two cases, the node repeats even the last attempt.
        if has_try_left or is_repeated_for_memory() or is_failure_after_sigterm(error):
            failed = running._replace(status="waiting", failure=failure)
        else:
            failed = running._replace(status="failed", failure=failure, ended=time.time())
        announce("task_finished", failed)  # Django's own receiver logs the exception that is being handled.
        raise
    done = running._replace(status="done", result=value, failure=None, ended=time.time())
    announce("task_finished", done)
    return value


def _storable(value: object) -> Any:
    """Return a task's value as JSON has it, or raise an exception that `may_retry` refuses."""
    try:
        return through_json(value)
    except Exception as error:  # also `ValueError` for bytes that are not text, and `RecursionError`
        error.add_note(_HAS_RETURNED)
        raise


def _running_job(name: str, call: TaskCall, current: CurrentJob) -> StoredJob:
    """Describe a job whose attempt begins now. Only a further attempt reads the store, to learn of the earlier ones."""
    now = time.time()
    job = StoredJob(name, call, "running", current.attempt, first_began=now, last_began=now)
    if current.attempt > 1:
        with contextlib.suppress(DatabaseError, RingcastError):  # These details are not worth an attempt.
            if (stored := find_sent_job([name], current.id)) is not None:
                return job._replace(first_began=stored.first_began, failure=stored.failure)
    return job

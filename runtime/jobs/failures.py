"""`JobFailures`: what follows when a job has failed for good.

Its ``on_failure`` job is a message in the outbox of its actor, saved by the write that marks it as failed. So there is
exactly one for each failure, whatever crashes.
"""

from __future__ import annotations

import dataclasses
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.errors import RingcastError

from ..activation.turns.carry import carried_part
from ..durable.workflows.handles.task_names import stored_task_field
from ..durable.workflows.lifecycle.runner import CallMismatch, decode_call
from .failure_log import log_failed_job
from .one_attempt import sentry_tags

if TYPE_CHECKING:
    from ..durable.durable_cell import DurableCell
    from ..durable.workflows.lifecycle.run import WorkflowRun
    from .definition import AnyJob


class JobFailures:
    """The `JobEnds` of one job's actor."""

    def __init__(self, job: AnyJob, cell: DurableCell) -> None:
        self._job = job
        self._cell = cell

    def stage(self, run: WorkflowRun, error: str) -> None:
        """Enqueue the ``on_failure`` job in the open transaction. If that is impossible, the job fails all the same."""
        on_failure = self._job._on_failure
        if on_failure is None:
            return
        cell = self._cell
        try:
            self._send(on_failure, run, error)
        except (CallMismatch, RingcastError, TypeError) as refusal:
            assert cell.transaction is not None
            cell.transaction.defer(partial(self._log_refusal, on_failure, run, str(refusal)))  # once it is saved

    def _send(self, on_failure: AnyJob, run: WorkflowRun, error: str) -> None:
        cell = self._cell
        host = cell.host
        # The arguments are decoded again, because an async function may have changed those that it got.
        stored = dataclasses.replace(run, call=run.call or run.job_call)
        handler = cell.actor_class.message(run.header.method)
        call = decode_call(stored, handler, cell.store.codec, host.node_id, checks_parameters=False)
        message = on_failure._to_send(host.classes.ref, call.kwargs or {})
        cell.services.relay.open(cell).send(
            message.method, (error, *call.args), message.kwargs, carried_part(call.trace)
        )

    def _log_refusal(self, on_failure: AnyJob, run: WorkflowRun, reason: str) -> None:
        self._cell.host.log.error(
            "a failed job's on_failure cannot be enqueued",
            actor=self._cell.name,
            on_failure=on_failure.name,
            id=run.id,
            error=reason,
            advice=f"correct the cause. If the job fails again after `ringcast runs retry {run.id}`, it is enqueued",
        )

    def log(self, run: WorkflowRun) -> None:
        """Log that a job is put aside."""
        cell = self._cell
        details = run.for_sentry
        run.for_sentry = None  # After a retry, it would describe an earlier failure.
        fields = log_fields(cell, run, run.stop_reason)
        tags = sentry_tags(self._job.name, str(cell.key), fields.get("task"))
        log_failed_job(cell.host.log, fields, run.header.failure, cell.store.codec, tags, details)


def log_fields(cell: DurableCell, run: WorkflowRun, error: str | None) -> dict[str, Any]:
    """Return the fields of the log line about a job that has failed."""
    # `ringcast runs` cannot find a class that was sent by value, such as a notebook's.
    command = "ringcast state" if cell.actor_class.actor.by_value else "ringcast runs"
    return {
        "node": cell.host.node_id,
        "actor": cell.name,
        "method": run.header.method,
        **stored_task_field(cell.actor_class.actor.cls, run.call or run.job_call, cell.store.codec),
        "id": run.id,
        "error": error,
        "advice": f"`{command} retry {run.id}` resumes it, and `{command} drop {run.id}` removes it",
    }

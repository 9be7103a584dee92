"""Counts the end of a run: a failure for its class, and any end in the node's `EndedJobs` if it has a queue."""

from typing import TYPE_CHECKING

from .....actors.messages import concurrency_of
from ....activation.placement.class_names import stored_name
from ..history.status import RunStatus
from ..run_queue.declared import queue_of

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from ..run_queue.ended_jobs import EndedJobs
    from .run import WorkflowRun


def count_end(
    ended_jobs: EndedJobs, cell: TransactionalCell, run: WorkflowRun, status: str, seconds: float | None
) -> None:
    """Count a run whose end is saved. `seconds` comes from `duration_of`."""
    if status == RunStatus.FAILED:
        cell.actor_class.failed_runs += 1
    method = run.header.method
    if concurrency_of(cell.actor_class.message(method)) is None:
        return
    actor = cell.actor_class.actor
    queue = f"{stored_name(actor)}.{queue_of(actor, method)}"
    was_cut_off = status == RunStatus.CANCELLED
    ended_jobs.count(queue, status, None if was_cut_off else seconds, cell.host.wall_clock.now())


def duration_of(run: WorkflowRun) -> float | None:
    """Return the seconds from a run's first step to the end of its last, which leaves out the time in its queue.

    Call this before the run's end is staged, which rewinds failed steps.
    """
    # The times alternate between beginnings and ends, in milliseconds.
    of_steps = [record.times for record in run.records.values() if record.times and len(record.times) % 2 == 0]
    if not of_steps:
        return None
    began = min(times[0] for times in of_steps)
    ended = max(times[-1] for times in of_steps)
    return max(ended - began, 0) / 1000  # The clock may have been set back in between.

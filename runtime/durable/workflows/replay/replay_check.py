"""Implements ``cluster(replay=True)`` for users' tests: replays a run after each step, and checks that it acts alike.

An execution continues until it would start its next steps, or has returned. Then it is evicted, and the next execution
must get exactly as far from the history alone.
"""

from ..history.records import SLEEP
from .active_step import HELD, OPEN, ActiveStep
from .execution import Execution
from .run_host import ExecutionProgress


def force_replay(execution: Execution) -> bool:
    """Check an execution against the one before it, and replace it by a new one if it has saved another outcome.

    Returns:
        Whether the execution was evicted, either for that replay or because its run has failed the check.
    """
    run = execution.run
    before = run.handover.progress_before_replay
    run.handover.progress_before_replay = None
    progress = ExecutionProgress(frozenset(execution.reached), run.last_order)

    has_same_history = before is not None and before.last_order == progress.last_order
    # Nothing was recorded since the last eviction, so a deterministic handler must have reached the same steps.
    if before is not None and has_same_history and before.steps != progress.steps:
        execution.evict(has_ended=True)
        run.finish(None, _nondeterminism_error(execution, before, progress))
        return True

    # Without a new outcome, a further replay would show nothing new, and the run would never get on.
    if not execution.has_saved_outcome or not _can_evict_without_loss(execution):
        return False
    run.handover.progress_before_replay = progress
    execution.evict()
    run.restart()
    return True


def _nondeterminism_error(
    execution: Execution, first: ExecutionProgress, replayed: ExecutionProgress
) -> AssertionError:
    """Return the error for a handler that has reached different steps from the same history."""
    only_first = sorted(first.steps - replayed.steps)[:5] or "no step"
    only_replayed = sorted(replayed.steps - first.steps)[:5] or "no step"
    return AssertionError(
        f"{execution.name} would act differently after a crash: with the same records it came to {only_first}, and "
        f"when it was replayed to {only_replayed}. Read the clock, random numbers and all else that may change inside "
        f"a step"
    )


def _can_evict_without_loss(execution: Execution) -> bool:
    """Return whether an eviction now would cut off no step, timer or lock, which would change what the test sees."""
    scheduler = execution.scheduler
    # `holds` counts what the steps are held back for, such as a timer that is not saved yet. `locks_awaited` counts the
    # cluster locks that the run is taking back after a move.
    if scheduler.timers.all or scheduler.holds or scheduler.locks_awaited or execution.lock_blocks.holds_lock:
        return False
    if not all(_has_nothing_to_lose(execution, step) for step in execution.steps.values()):
        return False
    return scheduler.tasks.wait_only_for_workflow


def _has_nothing_to_lose(execution: Execution, step: ActiveStep) -> bool:
    """Return whether a step has not started its work, or is a sleep whose deadline is saved."""
    # The handler has cancelled it, or it is past waiting to start (`HELD`) and running (`OPEN`), and so is ending.
    if step.cancellation is not None or step.phase not in (HELD, OPEN):
        return False
    # A step gets its scope when its work begins.
    has_started = step.scope is not None
    return not has_started or (step.record.kind == SLEEP and step.record.name in execution.run.records)

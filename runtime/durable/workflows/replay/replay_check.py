"""Puts a run away after each step, for ``cluster(replay=True)``, and checks that it comes back to the same steps.

A pass goes on until it would begin its next steps, or has returned. Then it is put away, and the next pass must get
exactly as far from the records alone. That is left out while it would cut off a step, a timer or a lock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from .active_step import HELD, OPEN, ActiveStep

if TYPE_CHECKING:
    from .execution import Execution


class Reached(NamedTuple):
    """How far a pass has come: the names of its steps, and the highest order of the run's records."""

    steps: frozenset[str]
    order: int


def is_replayed(execution: Execution) -> bool:
    """Put a pass away if it has got a new outcome, or fail its run if it has strayed. Return whether it is over."""
    run, before, execution.run.reached = execution.run, execution.run.reached, None
    now = Reached(frozenset(execution.visited), run.order)
    if before is not None and before.order == now.order and before.steps != now.steps:
        first, then = (
            sorted(one.steps - other.steps)[:5] or "no step" for one, other in ((before, now), (now, before))
        )
        what = (
            f"{execution.name} would act differently after a crash: with the same records it came "
            f"to {first}, and when it "
            f"was replayed to {then}. Read the clock, random numbers and all else that may change inside a step"
        )
        execution.evict(has_ended=True)
        execution.runner.finisher.returned(run, None, AssertionError(what))
        return True
    scheduler = execution.scheduler
    is_busy = scheduler.timers or execution.locks.held or scheduler.holds or scheduler.locks_awaited
    if not execution.has_news or is_busy or not all(_is_at_rest(execution, step) for step in execution.steps.values()):
        return False
    if not scheduler.tasks.are_at_rest:
        return False
    run.reached = now
    execution.evict()
    execution.runner.start_again(run)
    return True


def _is_at_rest(execution: Execution, step: ActiveStep) -> bool:
    if step.cancellation is not None or step.phase not in (HELD, OPEN):
        return False
    return step.scope is None or (step.record.kind == "sleep" and step.record.name in execution.run.records)

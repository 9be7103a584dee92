"""Puts a run away after each step, for ``cluster(replay=True)``, and checks that it comes back to the same steps.

A pass goes on until it would begin its next steps, or has returned. Then it is put away, and the next pass must get
exactly as far from the records alone. That is left out while it would cut off a step, a timer or a lock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from .active_step import HELD, OPEN, Step

if TYPE_CHECKING:
    from .execution import Pass


class Reached(NamedTuple):
    """How far a pass has come: the names of its steps, and the highest order of the run's records."""

    steps: frozenset[str]
    order: int


def is_replayed(of: Pass) -> bool:
    """Put a pass away if it has got a new outcome, or fail its run if it has strayed. Return whether it is over."""
    run, before, of.run.reached = of.run, of.run.reached, None
    now = Reached(frozenset(of.visited), run.order)
    if before is not None and before.order == now.order and before.steps != now.steps:
        first, then = (
            sorted(one.steps - other.steps)[:5] or "no step" for one, other in ((before, now), (now, before))
        )
        what = (
            f"{of.name} would act differently after a crash: with the same records it came to {first}, and when it "
            f"was replayed to {then}. Read the clock, random numbers and all else that may change inside a step"
        )
        of.put_away(has_ended=True)
        of.runs.endings.returned(run, None, AssertionError(what))
        return True
    gate = of.gate
    is_busy = gate.timers or of.locks.held or gate.holds or gate.locks_awaited
    if not of.has_news or is_busy or not all(_is_at_rest(of, step) for step in of.steps.values()):
        return False
    if not gate.branches.are_at_rest:
        return False
    run.reached = now
    of.put_away()
    of.runs.start_again(run)
    return True


def _is_at_rest(of: Pass, step: Step) -> bool:
    if step.cancellation is not None or step.phase not in (HELD, OPEN):
        return False
    return step.scope is None or (step.record.kind == "sleep" and step.record.name in of.run.records)

"""The steps that wait for a time or for a condition on the actor's state: `Context.sleep` and `Context.until`."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ....activation.context.conditions import Condition, evaluate_condition
from ..replay.active_step import ActiveStep, StepWait

if TYPE_CHECKING:
    from ..actor_host import ActorHost
    from ..replay.execution import Execution


async def perform_wait(execution: Execution, condition: Condition | None, step: ActiveStep) -> None:
    """Wait for a condition or for the step's deadline, and save the outcome: the condition's true value, or None."""
    record = step.record
    is_first_check = True

    def encoded_value() -> bytes | None:
        """Return the condition's value, encoded, if it is true and has come in time."""
        nonlocal is_first_check
        assert condition is not None
        # The first check may see a state that was saved in time while the run was evicted, so it is never late.
        is_late = not is_first_check and record.due is not None and execution.actor.now() > record.due
        is_first_check = False
        if is_late:
            return None
        value = evaluate_condition(condition)
        return execution.encode_result(record, value) if value else None

    try:
        encoded = await until_due(execution, step, None if condition is None else encoded_value)
        result = encoded or execution.encode_result(record, None)
    # The condition has raised, or its value cannot be stored. The handler gets that as the step's exception.
    except Exception as error:
        await execution.finish(step, execution.failed_record(record, error))
    else:
        await execution.finish(step, record.done(result))


async def until_due(execution: Execution, step: ActiveStep, condition: Condition | None) -> Any:
    """Return a condition's first true value, or None when the wall clock reaches the `due` of the step's record.

    If the step really has to wait, its record is saved first, so that the deadline outlives this execution.

    The actor evaluates its `conditions` after each turn, and completes `waiter` with the first true value. A plain
    sleep, or the pause before a step's next try, has no condition, and only the alarm completes `waiter`.
    """
    actor = execution.actor
    record = step.record
    due = record.due
    conditions = None if condition is None else actor.conditions()
    waiter = actor.loop.create_future() if conditions is None or condition is None else conditions.add(condition)

    def expire() -> None:
        if conditions is not None:
            conditions.expire(waiter)
        elif not waiter.done():
            waiter.set_result(None)

    alarm = None if due is None else _Alarm(actor, due, expire)
    try:
        # A new activation holds its messages back until its runs have come back to their conditions.
        execution.idle_tracker.reached_wait(record.name)
        if alarm is not None:
            alarm()
        if waiter.done():
            return waiter.result()
        if record.name not in execution.run.records:
            execution.save_open_step(step, record)
        with execution.idle_tracker.waiting(step, StepWait(due, condition), waiter):
            return await waiter
    finally:
        if alarm is not None:
            actor.alarms.cancel(alarm)
        if conditions is not None:
            conditions.remove(waiter)


class _Alarm:
    """Calls a function when the wall clock reaches a time. A closure that sets itself again would be a cycle."""

    __slots__ = ("_actor", "_due", "_ring")

    def __init__(self, actor: ActorHost, due: float, ring: Callable[[], None]) -> None:
        self._actor = actor
        self._due = due
        self._ring = ring

    def __call__(self) -> None:
        """Ring if the time has come, and otherwise ask to be called then. The clock may have jumped back meanwhile."""
        if self._actor.now() < self._due:
            self._actor.alarms.call_at(self._due, self)
        else:
            self._ring()

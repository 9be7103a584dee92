"""Passes the cancellation of a run on to a child workflow, for ``cancel(children=True)``."""

from ringcast.errors import RingcastError, UnknownRun

from .....actors.run_handle import cancel_child
from ..history.records import StepRecord
from ..replay.execution import Execution
from .durable_asks import key_of_ask
from .targets import StepTarget


async def cancel_child_of_step(execution: Execution, target: StepTarget, record: StepRecord, count: int) -> None:
    """Cancel the child of a step, and its children, however long its actor is busy or unavailable.

    `count` is the number of the parent's cancellations that were meant for its children.
    """
    # A replay sends the same token, which the child counts once. A further cancellation of this run has another.
    token = f"{execution.run.step_id(record.name)} {count}"
    try:
        await cancel_child(target.function, key_of_ask(execution, target, record), token)
    except UnknownRun:
        pass  # The step was interrupted before its ask had started the child.
    except RingcastError as error:
        what = "the child of a cancelled run could not be cancelled, and goes on"
        execution.actor.log.warning(what, actor=execution.actor.name, step=record.name, error=str(error))

"""Passes the cancellation of a run on to a child workflow, for ``cancel(children=True)``."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from ringcast.errors import RingcastError, UnknownRun

from .....actors.run_handle import cancel_child
from ..history.format import cancellations
from ..history.records import StepRecord
from ..replay.execution import Execution
from .durable_asks import key_of_ask
from .targets import StepTarget


def child_cancellation(
    execution: Execution, target: StepTarget, record: StepRecord
) -> Coroutine[Any, Any, None] | None:
    """Return a coroutine that cancels a step's child, or None if it has none or no cancellation is meant for children.

    The coroutine waits for the child's actor, however long that is unavailable.
    """
    if not target.is_child:
        return None
    requests = sum(request.children for request in cancellations(execution.run.records.values()))
    if not requests:
        return None
    # A replay sends the same token, which the child counts once. A further cancellation of this run has another.
    token = f"{execution.run.step_id(record.name)} {requests}"
    key = key_of_ask(execution, target, record)
    actor = execution.actor

    async def cancel() -> None:
        try:
            await cancel_child(target.function, key, token)
        except UnknownRun:
            pass  # The step was interrupted before its ask had started the child.
        except RingcastError as error:
            what = "the child of a cancelled run could not be cancelled, and goes on"
            actor.log.warning(what, actor=actor.name, step=record.name, error=str(error))

    return cancel()

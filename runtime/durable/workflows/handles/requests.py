"""Answers the requests of a `RunHandle` that have one reply: ``status``, ``steps`` and ``cancel``. Each is a turn.

A handle's operations are messages named after their handler, so routing, limits and authorization need no second path.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import WrongArguments

from .....actors.run_operations import RunOperation
from ....activation.messages.envelope import Envelope
from ..history.archive import ArchivedRun, stored_records
from ..history.records import APPROVAL
from ..history.status import RunStatus
from ..lifecycle.run import WorkflowRun
from .approvals import Answer, answer_of_caller, approvals_for_caller, exposed_names
from .cancelling import TOKEN_MAX, cancel_in_turn, parse_request, refusal_of_force
from .description import describe_steps, waits_for_lock
from .lookup import Found, find_run, unknown_run
from .senders import is_from_member

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

REPLAY_WAIT = 1.0
"""The most seconds for which ``status`` waits for a replay, which may show that the run is blocked."""


async def answer(runner: WorkflowRunner, operation: RunOperation, call: Envelope) -> Any:
    """Answer one request of a handle. `call` has the request's arguments, and the run's workflow as its message.

    The arguments may come from any client, so their form is checked here.
    """
    match operation, call.args:
        case "status", [id]:
            found = await find_run(runner, call.message, id, call)
            if isinstance(found, WorkflowRun):
                await wait_for_replay(found)
            return None if found is None else status_for_handle(found)
        case "steps", [id]:
            return await _steps_for_caller(runner, await _require_run(runner, id, call), call)
        case "cancel", arguments if parsed := parse_request(arguments):
            id, request = parsed
            if request.force and not is_from_member(runner, call):
                raise refusal_of_force(runner, call)
            found = await _require_run(runner, id, call)
            # Only a live run is a `WorkflowRun`. For one that has ended, the answer is False.
            return isinstance(found, WorkflowRun) and await cancel_in_turn(runner, found, request, call)
        case "approvals", [id]:
            return approvals_for_caller(runner, await _require_run(runner, id, call), call)
        case "approve" | "deny", [id, str(name), value, str() | None as by, str(token), float() | None as asked] if (
            len(token) <= TOKEN_MAX
        ):
            given = Answer(name, operation == "approve", value, by, token, asked=asked)
            return await answer_of_caller(runner, id, given, call)
        case _:
            cell = runner.cell
            raise cell.error(
                WrongArguments,
                call.message,
                f"{cell.name}.{call.message.name}: a malformed {operation} request was received; "
                "check its arguments, and the caller's version of ringcast",
            )


async def wait_for_replay(run: WorkflowRun) -> None:
    """Wait briefly while a run replays its history. The request for its status may be what has activated its actor."""
    deadline = monotonic() + REPLAY_WAIT
    if run.execution is None:
        await asyncio.sleep(0)  # The write that resumes it may have just ended, and its callback starts the execution.
    while run.records and run.execution is not None and run.execution.is_replaying and monotonic() < deadline:  # noqa: ASYNC110
        await asyncio.sleep(0.001)


def status_for_handle(found: Found) -> str:
    """Return a run's status. That of a live run takes into account what is not saved, but known."""
    # Only a live run is a `WorkflowRun`. What is left of one that has ended knows its final status.
    if not isinstance(found, WorkflowRun):
        return str(found.status)
    # A cancellation with `force=True` is saved, and the write of the run's end is about to follow.
    if found.is_forced:
        return "cancelled"
    # A run that was blocked before stays so, until a replay has got through its history with the deployed code.
    execution = found.execution
    if execution is None:
        is_unproven = found.status is RunStatus.RUNNING  # It is about to be resumed.
    else:
        # `order` is the queue of the recorded outcomes that the replay has yet to deliver.
        is_unproven = not (execution.is_evicted or execution.has_saved_outcome or execution.scheduler.order.is_empty)
    if found.was_blocked and is_unproven:
        return "blocked"
    # Programs poll for "waiting" to learn that a run has reached its approval or its condition. A wait for a lock on
    # the way there is stored as waiting too, so that no crash counts against the run, but must not end such a poll.
    active_steps = () if execution is None else execution.steps.values()
    if found.status is RunStatus.WAITING and any(waits_for_lock(step.record) for step in active_steps):
        return "running"
    return str(found.status)


async def _require_run(runner: WorkflowRunner, id: object, call: Envelope) -> Found:
    """Return the run that a request names, or raise `UnknownRun`."""
    found = await find_run(runner, call.message, id, call)
    if found is None:
        raise unknown_run(runner.cell, call.message, id)
    return found


async def _steps_for_caller(runner: WorkflowRunner, found: Found, call: Envelope) -> list[dict[str, Any]]:
    """Answer `RunHandle.steps`. Only a full member is shown the approvals that are not exposed."""
    steps = await steps_of(runner, found)
    if all(step["kind"] != APPROVAL for step in steps) or is_from_member(runner, call):
        return steps
    exposed = await exposed_names(runner, found)
    return [step for step in steps if step["kind"] != APPROVAL or step["name"] in exposed]


async def steps_of(runner: WorkflowRunner, found: Found) -> list[dict[str, Any]]:
    """Return the fields of a `RunStep` for each step of a run, in the order in which they began."""
    if isinstance(found, WorkflowRun):
        # A try that is under way is not in the history. Only the execution knows of it.
        active_steps = () if found.execution is None else found.execution.steps.values()
        # `calling` is the number of the try under way, or 0. A parked step only waits for its child workflow.
        running = [step.record for step in active_steps if step.calling and not step.record.is_parked]
        has_failed = found.header.error is not None
        return describe_steps(found.records.values(), found.metadata, running, has_ended=has_failed)
    if isinstance(found, ArchivedRun):
        cell = runner.cell
        records = await stored_records(cell.store, cell.row.name, found.id)
        return describe_steps(records, found.metadata, has_ended=True)
    return []  # Only its reply is left.

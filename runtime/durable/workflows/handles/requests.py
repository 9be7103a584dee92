"""Answers the requests of a `RunHandle` that have one reply: ``status``, ``steps`` and ``cancel``. Each is a turn."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ringcast.errors import WrongArguments

from .....actors.run_verbs import RunVerb
from ....activation.envelope import Envelope
from ...turn.transaction import transact
from ..history.archive import ArchivedRun, stored_records
from ..history.format import cancellations
from ..history.records import Cancellation
from ..lifecycle.run import WorkflowRun
from .description import describe_steps
from .lookup import Found, find_run, unknown_run

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner

TOKEN_MAX = 100
"""The most characters in the token of a cancellation. It comes from the caller, and is stored."""


async def answer(runner: WorkflowRunner, verb: RunVerb, call: Envelope) -> Any:
    """Answer one request of a handle. `call` has the request's arguments, and the run's workflow as its message.

    The arguments may come from any client, so their form is checked here.
    """
    match verb, call.args:
        case "status", [id]:
            found = await find_run(runner, call.message, id, call)
            return None if found is None else str(found.status)
        case "steps", [id]:
            return await steps_of(runner, await _require_run(runner, id, call))
        case "cancel", [id, bool(children), str(token)] if len(token) <= TOKEN_MAX:
            return await _cancel(runner, id, Cancellation(children, token), call)
        case _:
            cell = runner.cell
            raise cell.error(WrongArguments, call.message, f"{cell.name}.{call.message.name}: a malformed {verb}")


async def _require_run(runner: WorkflowRunner, id: object, call: Envelope) -> Found:
    """Return the run that a request names, or raise `UnknownRun`."""
    found = await find_run(runner, call.message, id, call)
    if found is None:
        raise unknown_run(runner.cell, call.message, id)
    return found


async def _cancel(runner: WorkflowRunner, id: object, request: Cancellation, call: Envelope) -> bool:
    """Save the cancellation of a run, and return True. Return False if the run has ended."""
    run = await _require_run(runner, id, call)
    if not isinstance(run, WorkflowRun):
        return False

    async def stage() -> bool:
        return stage_cancel(runner, run, request)

    is_cancelled: bool = await transact(runner.cell, stage(), call)
    return is_cancelled


def stage_cancel(runner: WorkflowRunner, run: WorkflowRun, request: Cancellation) -> bool:
    """Add the cancellation of a run to the open transaction. Return False instead if it has ended or failed."""
    # A handle sends its request again if the reply was lost. That must not count as a second cancellation.
    if request.token and request in cancellations(run.records.values()):
        return True
    has_ended = runner.table.header(run) is None or runner.finisher.is_ending(run)
    if has_ended or run.header.error is not None:
        return False
    runner.table.stage_cancellation(run, request)
    return True


async def steps_of(runner: WorkflowRunner, found: Found) -> list[dict[str, Any]]:
    """Return the fields of a `RunStep` for each step of a run, in the order in which they began."""
    if isinstance(found, WorkflowRun):
        # A try that is under way is not in the history. Only the execution knows of it.
        active_steps = () if found.execution is None else found.execution.steps.values()
        running = [step.record for step in active_steps if step.calling and not step.record.is_parked]
        has_failed = found.header.error is not None
        return describe_steps(found.records.values(), found.metadata, running, has_ended=has_failed)
    if isinstance(found, ArchivedRun):
        cell = runner.cell
        records = await stored_records(cell.store, cell.row.name, found.id)
        return describe_steps(records, found.metadata, has_ended=True)
    return []  # Only its reply is left.

"""Answers the verbs of a `RunHandle` that have one reply: ``status``, ``steps`` and ``cancel``. Each is a turn."""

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


async def answer(runner: WorkflowRunner, verb: RunVerb, call: Envelope) -> Any:
    """Answer a verb. `call` has the run's handler as its message."""
    cell, cancellation = runner.cell, None
    match verb, call.args:
        case "status" | "steps", [id]:
            pass
        case "cancel", [id, bool(children), str(token)] if len(token) <= TOKEN_MAX:
            cancellation = Cancellation(children, token)
        case _:
            raise cell.error(WrongArguments, call.message, f"{cell.name}.{call.message.name}: a malformed {verb}")
    found = await find_run(runner, call.message, id, call)
    if verb == "status":
        return None if found is None else str(found.status)
    if found is None:
        raise unknown_run(cell, call.message, id)
    if cancellation is None:
        return await steps_of(runner, found)

    async def cancel(run: WorkflowRun, cancellation: Cancellation) -> bool:
        return stage_cancel(runner, run, cancellation)

    return isinstance(found, WorkflowRun) and await transact(cell, cancel(found, cancellation), call)


def stage_cancel(runner: WorkflowRunner, run: WorkflowRun, cancellation: Cancellation) -> bool:
    """Have the open transaction cancel a run, unless that has ended. Return whether it had not."""
    if cancellation.token and cancellation in cancellations(run.records.values()):  # its reply was lost
        return True
    if runner.table.header(run) is None or run.header.error is not None or runner.finisher.is_ending(run):
        return False
    runner.table.stage_cancellation(run, cancellation)
    return True


async def steps_of(runner: WorkflowRunner, found: Found) -> list[dict[str, Any]]:
    """Describe all steps of a run, also those that it is calling."""
    if isinstance(found, WorkflowRun):
        steps = () if found.execution is None else found.execution.steps.values()
        calling = [step.record for step in steps if step.calling and not step.record.is_parked]
        return describe_steps(found.records.values(), found.metadata, calling, has_ended=found.header.error is not None)
    if isinstance(found, ArchivedRun):
        records = await stored_records(runner.cell.store, runner.cell.row.name, found.id)
        return describe_steps(records, found.metadata, has_ended=True)
    return []

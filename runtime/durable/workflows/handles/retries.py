"""Carries out an operator's ``ringcast runs retry``, for a failed run or an archived one.

Each function adds to the open transaction, and raises `ValueError` with the reason if the run cannot be retried.
"""

from typing import TYPE_CHECKING

from ..history.archive import ArchivedRun, items_under, stored_records
from ..history.format import EXTRAS_RECORD, extras_in
from ..history.keys import CALL, OUTCOME, STEPS, archive_item
from ..history.records import CANCEL, PARENT, RunHeader, RunMetadata, StepRecord
from ..history.rewind import for_restart
from ..lifecycle.run import WorkflowRun
from .description import describe_steps

if TYPE_CHECKING:
    from ..lifecycle.runner import WorkflowRunner


def _rewind_to(step: str | None, records: list[StepRecord], metadata: RunMetadata) -> dict[str, StepRecord | None]:
    """Return the changes to a history after which `step` and all later steps run again. None removes a record.

    Without a `step` there are none: the steps that made the run fail were taken out of its history when it failed.
    """
    if step is None:
        return {}
    if all(described["name"] != step for described in describe_steps(records, metadata, has_ended=True)):
        raise ValueError(f"the run has no step {step!r:.100}; `ringcast runs show` lists them")
    return for_restart(records, step)


def stage_retry_of_failed(runner: WorkflowRunner, run: WorkflowRun, from_step: str | None) -> None:
    """Resume a failed run that is waiting for an operator, at its failed steps or at the earlier step `from_step`."""
    # Only a failed run has an `error`. A blocked one needs a deployment instead, and one that is ending is about to
    # give its failure to a caller.
    if run.header.error is None or run.blocked_reason is not None or runner.finisher.is_ending(run):
        raise ValueError(f"the run is {run.status}; only one that has failed or ended can be retried")
    changes = _rewind_to(from_step, list(run.records.values()), run.metadata)
    for name, record in changes.items():
        if record is not None:
            runner.table.stage_record(run, record)
        elif run.records[name].kind != CANCEL:  # A cancellation stands, so that the retried run only compensates.
            runner.table.stage_removal(run, name)
    # This clears the failure. The run gets a new execution when the write has succeeded, or when its queue lets it.
    runner.stage_retry(run)


async def stage_retry_of_archived(runner: WorkflowRunner, archived: ArchivedRun, from_step: str | None) -> None:
    """Make an archived run live again under the same id, and resume it at its failed steps or at `from_step`."""
    cell = runner.cell
    table = runner.table
    id = archived.id
    if from_step is None and archived.status != "failed":
        raise ValueError(f"the run is {archived.status}; to repeat a part of it, name a step with --from")
    if not archived.is_whole:
        raise ValueError(
            "the run cannot be retried, because its arguments and results were not kept: "
            "they were too large, or its handler has no keep="
        )
    # The records of a long run are deleted bit by bit after its end. The revived ones would have the same keys.
    if cell.open_items().has_garbage:
        raise ValueError("the run's earlier records are still being deleted; try again")

    # Read the run back. Its parent, if it had one, has got its outcome and waits no more.
    history = [record for record in await stored_records(cell.store, cell.row.name, id) if record.kind != PARENT]
    stored_by_name = {record.name: record for record in history}
    changes = _rewind_to(from_step, history, archived.metadata)
    unchanged = [record for record in history if record.name not in changes]
    is_cancelled = any(record.kind == CANCEL for record in unchanged)
    page_keys = [key async for key, _ in items_under(cell.store, cell.row.name, archive_item(id, STEPS))]
    call_key = archive_item(id, CALL)
    call = (await cell.store.find_items(cell.row.name, [call_key]))[call_key]

    # Take it out of the archive. Its emitted events stay, since those of a live run are stored there too.
    archived_keys = [archive_item(id), archive_item(id, OUTCOME), call_key, *page_keys, *archived.key_items]
    table.stage_archive_changes(dict.fromkeys(archived_keys), dict.fromkeys(archived.entries, False))

    # Add it as a live run, at the back of its workflow's queue.
    old = archived.header
    header = RunHeader(old.method, old.began, old.key, old.arguments, is_cancelled=is_cancelled)
    last_order = int(max((record.order for record in unchanged), default=0))
    run = WorkflowRun(id, header, call, last_order=last_order)
    # The extras are the record that says, among other things, how often the run has continued as new.
    if EXTRAS_RECORD in stored_by_name:  # The keys of its records depend on its round.
        run.extras = extras_in(stored_by_name[EXTRAS_RECORD])
    table.stage_new(run, is_started=True, events=archived.metadata.events, joined=archived.metadata.joined)
    for record in unchanged:
        table.stage_record(run, record, record.order)
    for changed in changes.values():
        if changed is not None:
            table.stage_record(run, changed)
    # Tell the replay that the history up to here has gaps from a retry, and not from changed code.
    table.stage_extras(run, rewound_until=run.last_order)
    # This comes last, because the archived records have its old ticket for `concurrency=`.
    runner.queues.stage_return(run)

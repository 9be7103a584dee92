"""Reads a task of Django from the row of its own in which releases up to 0.12 kept each job, as a run with one step.

`runtime.jobs.stored_job` calls this for a task that no ledger has imported yet.
"""

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

from ..errors import WorkerLost
from ..runtime.durable.workflows.history.archive import ArchivedRun
from ..runtime.durable.workflows.history.format import RunDecoder, decode, decode_record, run_id_of
from ..runtime.durable.workflows.history.keys import CALL, OUTCOME, STEPS, archive_item
from ..runtime.durable.workflows.history.records import STEP, RunMetadata, StepRecord, StepStatus
from ..runtime.durable.workflows.history.status import RunStatus, status_of
from ..runtime.jobs.stored_job import StoredFailure, StoredJob

if TYPE_CHECKING:
    from ..runtime.codec.codec import Codec

JOB_STEP = "run"


def task_in_row(name: str, id: str, items: dict[str, bytes], codec: Codec) -> StoredJob | None:
    """Decode a job of the function `name` from the items of its row. Return None if they hold none that is kept."""
    read = _archived if archive_item(id) in items else _live
    return read(name, id, items, codec)


def _live(name: str, id: str, items: dict[str, bytes], codec: Codec) -> StoredJob | None:
    """Decode an unfinished or failed job from the items of its row. Return None if they hold no such job."""
    header_key = next((key for key in items if run_id_of(key) == id), None)
    if header_key is None:
        return None
    decoder = RunDecoder(header_key.removesuffix(id))
    for key in sorted(items):
        if key.startswith(header_key):
            decoder.add(key, items[key])
    [run] = decoder.runs()
    header = run.header
    step = _step_among(run.records.values(), run.metadata)
    job = _with_attempts(StoredJob(name, codec.unpack_stored(run.call)[0]), step)

    if header.error is not None:
        # A job that was stopped for crashing its node has no exception.
        failure = StoredFailure(*header.failure[:3]) if header.failure else StoredFailure.of(WorkerLost, header.error)
        ended = step.times[-1] / 1000 if step.times else None
        return job._replace(status="failed", failure=failure, ended=ended)
    status = status_of(header, has_begun=not run.metadata.is_queued)
    if status is RunStatus.RUNNING and step.is_open and not _is_in_attempt(step):
        status = RunStatus.QUEUED  # It has a slot, and waits for a process.
    return job._replace(status=status.value)


def _archived(name: str, id: str, items: dict[str, bytes], codec: Codec) -> StoredJob | None:
    """Decode a finished job from the items of its row. Return None if it has expired, or is being removed."""
    run = ArchivedRun.read(id, items[archive_item(id)])
    call = items.get(archive_item(id, CALL))
    stored_outcome = items.get(archive_item(id, OUTCOME))
    if run.expires <= time.time() or call is None or stored_outcome is None:  # A removal begins with the parts.
        return None
    pages = [page for key, page in items.items() if key.startswith(archive_item(id, STEPS))]
    records = [decode_record(record) for page in pages for record in decode(page)]
    job = StoredJob(name, codec.unpack_stored(call)[0], RunStatus(run.status).value, ended=run.ended)
    job = _with_attempts(job, _step_among(records, run.metadata))

    outcome = decode(stored_outcome)
    if isinstance(outcome, bytes):
        return job._replace(result=codec.unpack_stored(outcome)[0], failure=None)
    # A run also counts as done if its result could not be stored.
    status = "failed" if job.status == "done" else job.status
    return job._replace(status=status, failure=StoredFailure(*outcome[:3]))


def _step_among(records: Iterable[StepRecord], metadata: RunMetadata) -> StepRecord:
    """Return the record of a job's step. That of a failed job is in its metadata, and a new job has none yet."""
    candidates = [*map(decode_record, metadata.failed), *records]
    return next((record for record in candidates if record.name == JOB_STEP), StepRecord(JOB_STEP, STEP))


def _is_in_attempt(step: StepRecord) -> bool:
    return len(step.times) % 2 == 1  # The times alternate between beginnings and ends.


def _was_cancelled_in_attempt(step: StepRecord) -> bool:
    is_cancelled = step.status in (StepStatus.CANCELLED, StepStatus.ABANDONED)
    has_further_times = len(step.times) >= 2 * (step.tries + 1)
    # A step that is cancelled before its first attempt gets one moment as its beginning and its end.
    return is_cancelled and has_further_times and step.times[-2] != step.times[-1]


def _with_attempts(job: StoredJob, step: StepRecord) -> StoredJob:
    """Add to a job the number, the times and the latest failure of the attempts that its step has recorded."""
    attempts = step.tries + (_is_in_attempt(step) or _was_cancelled_in_attempt(step))  # `tries` counts neither.
    if not attempts or not step.times:
        return job
    beginnings = [milliseconds / 1000 for milliseconds in step.times[::2]]
    failure = None if step.error is None else StoredFailure(*step.outcome[:3])
    return job._replace(attempts=attempts, first_began=beginnings[0], last_began=beginnings[-1], failure=failure)

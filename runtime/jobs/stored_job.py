"""Reads a sent job from PostgreSQL on the application's own connection. It needs no node, and changes nothing.

A job is in one of four places: among the waiting messages, in the outbox, among the refused messages, or in its own
row. It enters the next place before it leaves the last, so one statement, with its one snapshot, always finds it.

The index leads straight to a waiting message and to a row. The other two places must be searched, so they are read only
if the job is nowhere else. The outbox holds only a window of any backlog.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import CallError, WorkerLost

from ..durable.enqueue import messages
from ..durable.outbox.message import MESSAGE_PREFIX
from ..durable.rows.row_names import row_id
from ..durable.workflows.history.archive import ArchivedRun
from ..durable.workflows.history.attempts import JOB_STEP
from ..durable.workflows.history.format import RunDecoder, decode, decode_record, run_id_of
from ..durable.workflows.history.keys import CALL, OUTCOME, STEPS, archive_item, is_unique_id
from ..durable.workflows.history.records import STEP, RunMetadata, StepRecord, StepStatus
from ..durable.workflows.history.status import RunStatus, status_of
from ..stores.enqueued_items import AFTER_ALL, PUT_ASIDE, ROW

if TYPE_CHECKING:
    from ..codec.codec import Codec

Fetch = Callable[[str, list[Any]], Iterable[Sequence[Any]]]
"""Runs a statement with ``%s`` for its parameters, and returns its rows."""

_IN_ROW = "id = %s"
_IN_RANGE = "id = %s AND key > %s AND key < %s"
_CONTAINING = f"{_IN_RANGE} AND position(%s IN value) > 0"


class StoredFailure(NamedTuple):
    """The texts of an exception. Its class is named as ``module:qualname``."""

    class_name: str
    message: str
    traceback: str = ""


class StoredJob(NamedTuple):
    """One job's arguments, progress and outcome, as read from the store.

    Attributes:
        name: The name of its function.
        args: Its positional arguments.
        status: It is ``running`` only from the saved beginning of an attempt. An undelivered job is ``queued``.
        attempts: How many attempts have begun.
        first_began: The Unix time at which the first attempt began.
        last_began: The Unix time at which the latest attempt began.
        ended: When it has ended or failed, if that is stored.
        result: What it has returned.
        failure: Why it has failed, or else the exception of its latest attempt. A success has none.
    """

    name: str
    args: Sequence[Any]
    status: RunStatus = RunStatus.QUEUED
    attempts: int = 0
    first_began: float | None = None
    last_began: float | None = None
    ended: float | None = None
    result: Any = None
    failure: StoredFailure | None = None


class StoredJobReader:
    """Finds jobs with random ids, whose functions have ``keep=``. Other jobs are archived without their arguments."""

    def __init__(self, fetch: Fetch, schema: str, codec: Codec) -> None:
        """`schema` is the quoted name of the store's schema."""
        self._fetch = fetch
        self._select = f"SELECT id, key, value FROM {schema}.ringcast_item WHERE "
        self._codec = codec

    def find(self, names: Sequence[str], id: str) -> StoredJob | None:
        """Return the job with this id among those of some functions, or None if it is unknown or has expired."""
        if not is_unique_id(id):
            return None
        by_key: list[tuple[str, list[Any]]] = []
        for name in names:
            prefix = messages.prefix_for((name, id, None))
            by_key.append((_IN_ROW, [row_id(name, id)]))
            by_key.append((_IN_RANGE, [ROW, prefix, prefix + AFTER_ALL]))
        searches = [
            (_CONTAINING, [ROW, start, start + AFTER_ALL, id.encode()]) for start in (MESSAGE_PREFIX, PUT_ASIDE)
        ]
        # The second statement repeats the first, because the job may have moved in between.
        return self._find_where(by_key, names, id) or self._find_where(by_key + searches, names, id)

    def _find_where(self, conditions: list[tuple[str, list[Any]]], names: Sequence[str], id: str) -> StoredJob | None:
        """Read the items that meet any of the SQL conditions in one statement, and look for the job among them."""
        # With OR, the planner might prefer one scan of the whole table.
        statement = " UNION ALL ".join(self._select + condition for condition, _ in conditions)
        rows: dict[str, dict[str, bytes]] = {}
        for row, key, value in self._fetch(statement, [value for _, values in conditions for value in values]):
            rows.setdefault(row, {})[key] = bytes(value)

        for name in names:
            items = rows.get(row_id(name, id), {})
            if archive_item(id) in items:
                return self._archived(name, id, items)
            if (live := self._live(name, id, items)) is not None:
                return live
        return self._undelivered(names, id, rows.get(ROW, {}))

    def _undelivered(self, names: Sequence[str], id: str, items: dict[str, bytes]) -> StoredJob | None:
        """Return a job that is still only a message, which is waiting or was refused. None if there is none."""
        for key, value in items.items():
            message = messages.decode(key, value, self._codec)
            name, job_id = message.target_name
            if name in names and job_id == id:  # Another message may have the id among its arguments.
                job = StoredJob(name, self._first_part(message.packed))
                if message.error is None:
                    return job
                return job._replace(status=RunStatus.FAILED, failure=_failure(CallError, message.error))
        return None

    def _live(self, name: str, id: str, items: dict[str, bytes]) -> StoredJob | None:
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
        job = _with_attempts(StoredJob(name, self._first_part(run.call)), step)

        if header.error is not None:
            # A job that was stopped for crashing its node has no exception.
            failure = StoredFailure(*header.failure[:3]) if header.failure else _failure(WorkerLost, header.error)
            ended = step.times[-1] / 1000 if step.times else None
            return job._replace(status=RunStatus.FAILED, failure=failure, ended=ended)
        status = status_of(header, has_begun=not run.metadata.is_queued)
        if status is RunStatus.RUNNING and step.is_open and not _is_in_attempt(step):
            status = RunStatus.QUEUED  # It has a slot, and waits for a process.
        return job._replace(status=status)

    def _archived(self, name: str, id: str, items: dict[str, bytes]) -> StoredJob | None:
        """Decode a finished job from the items of its row. Return None if it has expired, or is being removed."""
        run = ArchivedRun.read(id, items[archive_item(id)])
        call = items.get(archive_item(id, CALL))
        stored_outcome = items.get(archive_item(id, OUTCOME))
        if run.expires <= time.time() or call is None or stored_outcome is None:  # A removal begins with the parts.
            return None
        pages = [page for key, page in items.items() if key.startswith(archive_item(id, STEPS))]
        records = [decode_record(record) for page in pages for record in decode(page)]
        job = StoredJob(name, self._first_part(call), RunStatus(run.status), ended=run.ended)
        job = _with_attempts(job, _step_among(records, run.metadata))

        outcome = decode(stored_outcome)
        if isinstance(outcome, bytes):
            return job._replace(result=self._first_part(outcome), failure=None)
        # A run also counts as done if its result could not be stored.
        status = RunStatus.FAILED if job.status is RunStatus.DONE else job.status
        return job._replace(status=status, failure=StoredFailure(*outcome[:3]))

    def _first_part(self, encoded: bytes) -> Any:
        """Decode the positional arguments of a call, or a result."""
        return self._codec.unpack_stored(encoded)[0]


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


def _failure(cls: type[Exception], message: str) -> StoredFailure:
    return StoredFailure(f"{cls.__module__}:{cls.__qualname__}", message)

"""Reads a sent job from PostgreSQL on the application's own connection. It needs no node, and changes nothing.

A job is among the waiting messages, in their outbox, among the refused messages, in a row of its own from before its
function had a ledger, or in that ledger. It enters the next place before it leaves the last, so one statement, with its
one snapshot, always finds it.

The outbox and the refused messages must be searched, so they are read only if the job is nowhere else. The outbox holds
only a window of any backlog. A ledger's head is sent only if it names the job, because it grows with the running jobs.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from ringcast.errors import CallError, RunCancelled

from ...actors.job_target import KEYED_PREFIX
from ...actors.run_handle import RunStatus
from ..durable.enqueue import messages
from ..durable.outbox.message import MESSAGE_PREFIX
from ..durable.rows.row_names import row_id
from ..stores.enqueued_items import AFTER_ALL, PUT_ASIDE, ROW
from .ledger.head import LedgerHead
from .ledger.keys import CALL, HEAD, OUTCOME, PARCEL, RECORD, JobList, is_job_id, ledger_row
from .ledger.records import CANCELLED, DONE, ENDED, FAILED, QUEUED, JobRecord, decode

if TYPE_CHECKING:
    from ..codec.codec import Codec

Fetch = Callable[[str, list[Any]], Iterable[Sequence[Any]]]
"""Runs a statement with ``%s`` for its parameters, and returns its rows."""

_IN_ROWS = "id = ANY(%s)"
_WITH_KEY = "id = ANY(%s) AND key = %s"
_WITH_KEY_BETWEEN = "id = ANY(%s) AND key > %s AND key < %s"
_WITH_KEY_CONTAINING = "id = ANY(%s) AND key = %s AND position(%s IN value) > 0"
_IN_RANGE = "id = %s AND key > %s AND key < %s"
_CONTAINING = f"{_IN_RANGE} AND position(%s IN value) > 0"


class StoredFailure(NamedTuple):
    """The texts of an exception. Its class is named as ``module:qualname``."""

    class_name: str
    message: str
    traceback: str = ""

    @classmethod
    def of(cls, kind: type[Exception], message: str) -> Self:
        """Describe a failure for which no exception is stored."""
        return cls(f"{kind.__module__}:{kind.__qualname__}", message)


class StoredJob(NamedTuple):
    """One job's arguments, progress and outcome, as read from the store.

    Attributes:
        name: The name of its function.
        args: Its positional arguments.
        status: It is ``running`` while a node holds it. An undelivered job is ``queued``.
        attempts: How many attempts have begun.
        first_began: The Unix time at which the first attempt began.
        last_began: The Unix time at which the latest attempt began.
        ended: When it has ended or failed, if that is stored.
        result: What it has returned.
        failure: Why it has failed, or else the exception of its latest attempt. A success has none.
    """

    name: str
    args: Sequence[Any]
    status: RunStatus = QUEUED
    attempts: int = 0
    first_began: float | None = None
    last_began: float | None = None
    ended: float | None = None
    result: Any = None
    failure: StoredFailure | None = None


class StoredJobReader:
    """Finds jobs with random ids, whose functions have ``keep=``. Other jobs lose their arguments at their end."""

    def __init__(self, fetch: Fetch, schema: str, codec: Codec) -> None:
        """`schema` is the quoted name of the store's schema."""
        self._fetch = fetch
        self._select = f"SELECT id, key, value FROM {schema}.ringcast_item WHERE "
        self._codec = codec

    def find(self, names: Sequence[str], id: str) -> StoredJob | None:
        """Return the job with this id among those of some functions, or None if it is unknown or has expired."""
        if not is_job_id(id) or id.startswith(KEYED_PREFIX):
            return None
        ledgers = [ledger_row(name) for name in names]
        by_key: list[tuple[str, list[Any]]] = [
            (_WITH_KEY, [ledgers, RECORD + id]),
            *((_WITH_KEY_BETWEEN, [ledgers, kind + id, kind + id + AFTER_ALL]) for kind in (CALL, OUTCOME)),
            (_WITH_KEY_CONTAINING, [ledgers, HEAD, id.encode()]),
            (_IN_ROWS, [[row_id(name, id) for name in names]]),
        ]
        for name in names:
            prefix = messages.prefix_for((name, id, None))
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
            if RECORD + id in (items := rows.get(ledger_row(name), {})):
                record = JobRecord.read(id, items[RECORD + id])
                _, token = LedgerHead.read(items.get(HEAD)).grants().get(id, ("", 0))
                call = _joined(items, CALL + id) or record.call
                return self._described(name, record, call, _joined(items, OUTCOME + id) or record.outcome, token)
            if (own := rows.get(row_id(name, id))) and (job := self._in_own_row(name, id, own)) is not None:
                return job
        return self._undelivered(names, id, rows.get(ROW, {}))

    def _in_own_row(self, name: str, id: str, items: dict[str, bytes]) -> StoredJob | None:
        """Return a job that an earlier release has stored. It may be in a parcel, on its way into its ledger."""
        from ringcast.legacy.job_rows import OldJob, OldJobRow

        parcels = (decode(value) for key, value in items.items() if key.startswith(PARCEL))
        packed = (OldJob(*job)._replace(attempt_began=0) for jobs, *_ in parcels for job in jobs if job[0] == id)
        old = next(packed, None) or OldJobRow(id, None, items, self._codec).job_without_payload(id)
        if old is None:
            return None
        return self._described(name, JobRecord.read(id, old.record), old.call, old.outcome, old.attempt_began)

    def _undelivered(self, names: Sequence[str], id: str, items: dict[str, bytes]) -> StoredJob | None:
        """Return a job that is still only a message, which is waiting or was refused. None if there is none."""
        for key, value in items.items():
            message = messages.decode(key, value, self._codec)
            name, job_id = message.target_name
            if name in names and job_id == id:  # Another message may have the id among its arguments.
                job = StoredJob(name, self._first_part(message.packed))
                if message.error is None:
                    return job
                return job._replace(status=FAILED, failure=StoredFailure.of(CallError, message.error))
        return None

    def _described(
        self, name: str, record: JobRecord, call: bytes | None, outcome: bytes | None, token: int
    ) -> StoredJob | None:
        """Decode a job, or return None if it has expired. A running job has the `token` of its grant."""
        if call is None or record.has_expired(time.time()):
            return None
        job = StoredJob(name, self._first_part(call), "running" if token else record.status)
        if starts := record.starts_with(token) if token else record.starts:
            attempts, first, last = starts
            job = job._replace(attempts=attempts, first_began=first / 1e6, last_began=last / 1e6)
        elif record.times:
            job = job._replace(
                attempts=record.tries, first_began=record.times[0] / 1000, last_began=record.times[-2] / 1000
            )
        if job.status in ENDED:
            # A failed job gets a new stamp when a caller takes its error.
            is_stamped_later = record.listed_in is JobList.HANDLED and record.times
            job = job._replace(ended=record.times[-1] / 1000 if is_stamped_later else record.stamp / 1e6)

        if job.status == CANCELLED:
            return job._replace(failure=StoredFailure.of(RunCancelled, f"the job {name}[{record.id}] was cancelled"))
        if outcome is None:
            return job
        if record.status == DONE:
            return job._replace(result=self._first_part(outcome))
        return job._replace(failure=StoredFailure(*decode(outcome)[:3]))

    def _first_part(self, encoded: bytes) -> Any:
        """Decode the positional arguments of a call, or a result."""
        return self._codec.unpack_stored(encoded)[0]


def _joined(items: dict[str, bytes], prefix: str) -> bytes:
    """Return the value whose pieces have keys that begin so. It is empty if there are none."""
    return b"".join(items[key] for key in sorted(items) if key.startswith(prefix))

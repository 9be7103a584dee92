"""Reads the rows in which 0.7 to 0.12 have stored jobs, into the records of a ledger. No I/O and no clock.

Each job was the run of a workflow with one step, in an actor whose key was the job's id. A row may hold several runs,
because a key can be used again and the users of a gateway choose their own. Its outbox has the follow-ups and the
``on_failure``. The actor with the key ``schedule`` had the reminder, and the id of its last job as its state.
"""

import contextlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, cast

import msgpack

from ringcast.actors.job_target import JOB_HANDLER, KEYED_PREFIX
from ringcast.errors import CodecError, WorkerLost
from ringcast.runtime.codec.codec import Codec
from ringcast.runtime.durable.outbox.message import OutboxMessage
from ringcast.runtime.durable.outbox.receipts import is_receipt
from ringcast.runtime.durable.rows.reminder_table import Reminder
from ringcast.runtime.durable.rows.row_format import split_head, with_head
from ringcast.runtime.durable.rows.row_items import OUTBOX, RUNS, Extent
from ringcast.runtime.durable.turn.step_receipts import STEP_RECEIPT
from ringcast.runtime.durable.workflows.history.archive import ArchivedRun
from ringcast.runtime.durable.workflows.history.event_log import EventLog, read_page
from ringcast.runtime.durable.workflows.history.format import (
    EXTRAS_RECORD,
    METADATA_RECORD,
    PARENT_RECORD,
    decode_header,
    decode_metadata,
    decode_record,
    run_id_of,
)
from ringcast.runtime.durable.workflows.history.keys import (
    CALL,
    EVENTS,
    KEPT,
    OUTCOME,
    STEPS,
    archive_item,
    bare_key,
    is_unique_id,
    listed_after,
)
from ringcast.runtime.durable.workflows.history.records import (
    STEP,
    RunHeader,
    RunMetadata,
    StepRecord,
    StepStatus,
    as_text,
    keys_of,
)
from ringcast.runtime.durable.workflows.run_queue.rules import time_of
from ringcast.runtime.jobs.ledger.head import SECOND
from ringcast.runtime.jobs.ledger.keys import is_job_id
from ringcast.runtime.jobs.ledger.records import BLOCKED, CANCELLED, DONE, FAILED, WAITING, JobRecord, decode, encode
from ringcast.runtime.jobs.lookup import address_of, derived_id

RETRYING = "!t"
"""Precedes the second index entry of a job that waits for another attempt."""

DAMAGE = (CodecError, LookupError, TypeError, ValueError)
"""The exceptions that decoding a damaged row may raise."""

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations


class OldJob(NamedTuple):
    """A job on its way into a ledger.

    Attributes:
        id: The id under which it belongs there.
        record: Its encoded `JobRecord`, whose stamp is the time at which it was queued or has ended.
        call: Its encoded arguments, if they were kept.
        outcome: Its encoded result, or its latest exception.
        pages: Those of its emitted items.
        is_ending: Whether its attempt or a cancellation has decided its status, but nothing has followed from that yet.
        attempt_began: If an attempt was under way, the stamp of its beginning.
    """

    id: str
    record: bytes
    call: bytes | None = None
    outcome: bytes | None = None
    pages: Sequence[bytes] = ()
    is_ending: bool = False
    attempt_began: int = 0


def encoded_parts(packed: bytes) -> list[bytes]:
    """Return the encoded members of an encoded list, so that no class of the application is needed."""
    reader = _msgpack.Unpacker(max_buffer_size=len(packed))
    reader.feed(packed)
    parts: list[bytes] = []
    try:
        for _ in range(reader.read_array_header()):
            start = reader.tell()
            reader.skip()
            parts.append(packed[start : reader.tell()])
    except _msgpack.OutOfData:
        raise ValueError("a stored list is cut off") from None
    return parts


def encoded_list(*parts: bytes) -> bytes:
    """Undo `encoded_parts`."""
    return cast("bytes", _msgpack.Packer().pack_array_header(len(parts))) + b"".join(parts)


def is_paused(queue_payload: bytes | None, codec: Codec) -> bool:
    """Return whether the row of a function's run queue says that an operator has paused it."""
    state, _ = split_head(queue_payload)
    return state is not None and bool(codec.unpack_stored(state, for_migration=True)[1].get("is_paused"))


def _plain_failure(reason: str) -> list[Any]:
    return [f"{WorkerLost.__module__}:{WorkerLost.__name__}", reason, "", None]


class OldJobRow:
    """The contents of one row.

    Attributes:
        jobs: Its jobs. Those that have not ended come first.
        follow_ups: For each undelivered one, its function's name, its id, its encoded call and its carried variables.
        schedule: The stored form of its reminder, if it has one.
        scheduled_job: The id of the latest job that the reminder has enqueued.
        entries: Its entries in the index of runs.
        other_messages: The keys of the messages in its outbox that are for actors. A ledger cannot deliver those.
    """

    def __init__(
        self,
        actor_key: object,
        payload: bytes | None,
        items: Mapping[str, bytes],
        codec: Codec,
        failure_for: Callable[[str], list[Any]] = _plain_failure,
    ) -> None:
        """`items` must be sorted. `failure_for` makes a stored exception for a job that has failed without any."""
        self.jobs: list[OldJob] = []
        self.follow_ups: list[tuple[str, str, bytes, str | None]] = []
        self.schedule: list[Any] | None = None
        self.scheduled_job: str | None = None
        self.entries: list[str] = []
        self.other_messages: list[str] = []
        self._actor_key = actor_key
        self._items = items
        self._codec = codec
        self._failure_for = failure_for

        state, head = split_head(payload)
        self._extents = {} if head is None else {name: Extent(*parts) for name, parts in decode(head)[0].items()}
        if state is not None:
            self._read_schedule(state)
        if OUTBOX in self._extents:
            self._read_outbox(self._extents[OUTBOX].prefix)
        if RUNS in self._extents:
            for id, parts in self._runs_under(self._extents[RUNS].prefix):
                self._add(id, parts, self._live)
        for id, parts in self._runs_under(KEPT):
            self._add(id, parts, self._archived)
        if not self.jobs and is_job_id(actor_key) and (receipt := items.get(f"{STEP_RECEIPT}{actor_key}")):
            with contextlib.suppress(*DAMAGE):
                self.jobs.append(self._in_receipt(str(actor_key), receipt))

    @property
    def payload_left(self) -> bytes | None:
        """The row's payload once it has only its `other_messages`."""
        if not self.other_messages:
            return None
        outbox = self._extents[OUTBOX]._replace(first=0, end=len(self.other_messages))
        head: list[Any] = [{OUTBOX: outbox}, []]
        return with_head(None, encode(head))

    def job_without_payload(self, id: str) -> OldJob | None:
        """Return the job with a random id, for a reader that has only the items. Their keys tell where it is."""
        for prefix in {key.removesuffix(id) for key in self._items if run_id_of(key) == id}:
            for own_id, parts in self._runs_under(prefix):
                self._add(own_id, parts, self._live)
        return next((job for job in self.jobs if job.id == id), None)

    def _under(self, prefix: str) -> Iterator[tuple[str, bytes]]:
        return ((key, value) for key, value in self._items.items() if key.startswith(prefix))

    def _read_schedule(self, state: bytes) -> None:
        _, self.scheduled_job, reminders = self._codec.unpack_stored(state, for_migration=True)
        for reminder in map(Reminder.from_parts, reminders):
            if reminder.name == "schedule":
                self.schedule = replace(reminder, stamp=b"").parts()

    def _read_outbox(self, prefix: str) -> None:
        for item in self._under(prefix):
            message = OutboxMessage.from_item(item, self._codec)
            function, id = message.target_name
            if message.method == JOB_HANDLER and is_job_id(id):
                self.follow_ups.append((function, id, message.packed, message.trace))
            else:
                self.other_messages.append(item[0])

    def _runs_under(self, prefix: str) -> Iterator[tuple[str, dict[str, bytes]]]:
        """Yield the unique id of each run, and its items by the rest of their keys. Its header has an empty one."""
        runs: defaultdict[str, dict[str, bytes]] = defaultdict(dict)
        for key, value in self._under(prefix):
            id, colon, rest = key.removeprefix(prefix).partition(":")
            runs[id][colon + rest] = value
        return ((id, parts) for id, parts in runs.items() if is_unique_id(id) and "" in parts)

    def _add(self, id: str, parts: dict[str, bytes], read: Callable[[str, dict[str, bytes]], OldJob | None]) -> None:
        try:
            job = read(id, parts)
        except DAMAGE as error:
            job = self._damaged(id, parts.get(":"), error)
        if job is not None:
            self.jobs.append(job)

    # ---- one job ----

    def _live(self, id: str, parts: dict[str, bytes]) -> OldJob:
        header = decode_header(parts[""])
        records = {one.name: one for one in (decode_record(value) for key, value in parts.items() if len(key) > 1)}
        metadata = decode_metadata(records[METADATA_RECORD].outcome)
        self.entries += [metadata.entry, RETRYING + metadata.entry] if metadata.entry else []
        extras = decode(records[EXTRAS_RECORD].outcome)
        step = _step_among(records, metadata if header.error is not None else RunMetadata())
        job = self._record(id, header, metadata, records, step)
        is_running = not (metadata.is_queued or header.is_suspended or header.error or header.is_cancelled)
        has_lost_node = is_running and step.is_open and not extras.get("is_released")
        job.losses = header.crashes + has_lost_node
        job.lost_nodes = extras.get("lost_nodes", 0) + has_lost_node
        job.failed_on = extras.get("failed_on", ())[-job.tries :] if job.tries else ()
        outcome = None if step.error is None else encode(step.outcome)
        job.error = step.error
        if extras.get("ticket"):
            job.stamp = round(time_of(extras["ticket"]) * SECOND)

        is_ending = header.error is None and (header.is_cancelled or not step.is_open)
        if header.error is not None:
            job.status = FAILED
            job.error = header.error
            outcome = encode(header.failure or self._failure_for(header.error))
        elif step.status == StepStatus.DONE:
            job.status = DONE
            outcome = step.outcome
        elif step.status == StepStatus.FAILED:
            job.status = FAILED
        elif is_ending:
            job.status = CANCELLED
        elif step.due is not None and not metadata.is_queued:  # It may not have given up its slot yet.
            job.status = WAITING
            job.due = step.due
        elif metadata.entry.startswith(listed_after("blocked", "")):
            job.status = BLOCKED
            job.error = extras.get("blocked_reason") or "its arguments do not fit its handler"
        if job.times and (is_ending or header.error is not None):
            job.stamp = job.times[-1] * 1000
        attempt_began = step.times[-1] * 1000 if len(step.times) % 2 and not metadata.is_queued else 0
        return self._finished(job, id, parts[":"], outcome)._replace(is_ending=is_ending, attempt_began=attempt_began)

    def _archived(self, id: str, parts: dict[str, bytes]) -> OldJob | None:
        run = ArchivedRun.read(id, parts[""])
        self.entries += run.entries
        if f":{OUTCOME}" not in parts:
            return None  # It has expired, and its removal has begun.
        pages = (page for key, page in parts.items() if key.startswith(f":{STEPS}"))
        records = {one.name: one for page in pages for one in map(decode_record, decode(page))}
        step = _step_among(records, run.metadata if run.status == FAILED else RunMetadata())
        job = self._record(id, run.header, run.metadata, records, step)
        job.stamp = round(run.ended * SECOND)
        job.due = float(run.expires)
        job.result_stamp = run.result_stamp
        outcome = decode(parts[f":{OUTCOME}"])
        if isinstance(outcome, bytes):
            job.status = DONE
        elif run.status == CANCELLED:
            job.status = CANCELLED
            job.error = step.error
            outcome = None if step.error is None else encode(step.outcome)
        else:  # A run also counted as done if its result could not be stored.
            job.status = FAILED
            job.error = as_text(outcome)
            outcome = encode(outcome)
        return self._finished(job, id, parts.get(f":{CALL}"), outcome)

    def _record(
        self, id: str, header: RunHeader, metadata: RunMetadata, records: Mapping[str, StepRecord], step: StepRecord
    ) -> JobRecord:
        """Return the record of a queued job with the ids, the parent and the attempts of a run."""
        job = JobRecord(id, header.began, None, stamp=round(header.began * SECOND), tries=step.tries)
        if PARENT_RECORD in records:
            job.parents = [decode(records[PARENT_RECORD].outcome)]
        if header.key is not None:
            is_own_id = is_job_id(self._actor_key) and bare_key(header.key) == self._actor_key
            job.id = bare_key(header.key) if is_own_id else derived_id(self._actor_key, header.key)
            job.unique_id = id
            if not (job.parents and is_own_id) or job.id.startswith(KEYED_PREFIX):  # A step's id needs no key.
                job.key = header.key
                job.digest = keys_of(header, metadata)[header.key]
        for began, ended in zip(step.times[::2], step.times[1::2], strict=False):
            # A step that was cancelled before its first attempt got one moment as its beginning and its end.
            if step.tries or began != ended:
                job.add_attempt(began, ended)
        is_cancelled = step.status in (StepStatus.CANCELLED, StepStatus.ABANDONED)
        if is_cancelled and len(job.times) > 2 * step.tries:  # That attempt has used no try.
            job.starts = job.starts_with(job.times[-2] * 1000)
        if any(map(is_receipt, self._items)):
            job.source = ()  # The sender of its message may not have deleted that yet.
        return job

    def _finished(self, job: JobRecord, unique_id: str, stored_call: bytes | None, outcome: bytes | None) -> OldJob:
        """Add a job's arguments and emitted items."""
        if self._actor_key != job.id:
            job.address = address_of(self._actor_key)
        call = None
        if stored_call is not None:
            args, kwargs, *rest = encoded_parts(stored_call)
            call = encoded_list(args, kwargs, encode(job.id))
            job.trace, job.caller = [*map(self._codec.unpack_stored, rest), None, None][:2]
        pages = [page for _, page in self._under(archive_item(unique_id, EVENTS))]
        log = EventLog(event for page in pages for event in read_page(page))
        job.pages = len(pages)
        job.events = log.end
        job.event_bytes = log.size
        job.emitted = (0, 0) if log.shown else None  # Its next attempt tells followers to discard those.
        return OldJob(job.id, job.encoded(), call, outcome, pages)

    def _in_receipt(self, id: str, receipt: bytes) -> OldJob:
        """Return a job that has expired, but whose workflow has yet to get its outcome."""
        row, item, reply = decode(receipt)
        job = JobRecord(id, 0.0, None, status=DONE, due=0.0, parents=[(row, item, False)])
        stamped = decode(reply)
        if isinstance(stamped, _msgpack.ExtType):  # a deque, whose maximum length is the stamp of the result
            _, reply, stamp = encoded_parts(stamped.data)
            job.result_stamp = decode(stamp)
        _, result, *failure = encoded_parts(reply)
        if not failure:
            return OldJob(id, job.encoded(), outcome=encoded_list(result))
        job.status = CANCELLED if decode(failure[-1]) == CANCELLED else FAILED
        job.error = as_text(decode(failure[0]))
        return OldJob(id, job.encoded(), outcome=failure[0])

    def _damaged(self, id: str, stored_call: bytes | None, error: Exception) -> OldJob:
        """Return a failed job, because nobody knows whether it has run. An operator may retry it with its arguments."""
        failure = self._failure_for(f"its stored form is damaged ({error}), so it is unknown whether it has run")
        is_keyed = isinstance(self._actor_key, str) and self._actor_key.startswith(KEYED_PREFIX)
        own_id = str(self._actor_key) if is_job_id(self._actor_key) else id
        job = JobRecord(own_id, 0.0, None, status=FAILED, error=as_text(failure), unique_id=id)
        job.key = own_id if is_keyed else None
        with contextlib.suppress(*DAMAGE):
            return self._finished(job, id, stored_call, encode(failure))
        return OldJob(job.id, job.encoded(), outcome=encode(failure))


def _step_among(records: Mapping[str, StepRecord], metadata: RunMetadata) -> StepRecord:
    """Return the record of a job's step. That of a failed job is in its metadata, and a new job has none yet."""
    candidates = [*map(decode_record, metadata.failed), *records.values()]
    return next((record for record in candidates if record.name == JOB_HANDLER), StepRecord(JOB_HANDLER, STEP))

"""The bytes in which 0.12 stores a job, as the run of a workflow with one step. No I/O and no clock. Until 0.14."""

import ast
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, cast
from uuid import UUID

import msgpack

from ringcast.legacy.job_rows import RETRYING, OldJob, encoded_list, encoded_parts

from ....actors.job_target import DELAY_KEYWORD, JOB_HANDLER, OWNER_KEYWORD
from ...activation.messages.idempotency import REPLY_TTL
from ...durable.rows.row_items import AT_ONCE, ONLY_FAILED
from ...durable.rows.row_names import reply_key
from ...durable.turn.step_receipts import receipt_item
from ...durable.workflows.history.archive import ArchivedRun
from ...durable.workflows.history.event_log import read_page
from ...durable.workflows.history.format import (
    EXTRAS_RECORD,
    PARENT_RECORD,
    call_item_key,
    cancellation_record,
    encode_header,
    encode_record,
    metadata_record,
    record_key,
)
from ...durable.workflows.history.keys import CALL, EVENTS, OUTCOME, STEPS, IndexEntry, archive_item
from ...durable.workflows.history.records import (
    EXTRAS,
    NEEDS_CONCURRENCY,
    PARENT,
    STEP,
    Cancellation,
    RunHeader,
    RunMetadata,
    SlotState,
    StepRecord,
    StepStatus,
    as_text,
)
from ...durable.workflows.run_queue.rules import new_ticket
from ...stores import Reply
from ..ledger.head import SECOND
from ..ledger.records import CANCELLED, DONE, ENDED, FAILED, WAITING, JobRecord, decode, encode

_NEEDS = "@job", NEEDS_CONCURRENCY
_OPTIONS = encode(DELAY_KEYWORD), encode(OWNER_KEYWORD)
_STEP_STATUSES = {DONE: StepStatus.DONE, FAILED: StepStatus.FAILED, CANCELLED: StepStatus.CANCELLED}

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations


def actor_key_of(job: JobRecord) -> Any:
    """Return the key of the actor that has a job in 0.12. This undoes `lookup.address_of`."""

    def value_of(node: ast.expr) -> Any:
        if isinstance(node, ast.Tuple):
            return tuple(map(value_of, node.elts))
        return UUID(ast.literal_eval(node.args[0])) if isinstance(node, ast.Call) else ast.literal_eval(node)

    return job.id if job.address is None else value_of(ast.parse(job.address, mode="eval").body)


@dataclass
class OldRun:
    """What one job adds to its row.

    Attributes:
        items: The items to set.
        entries: Its entries in the index of runs.
        replies: The answer to a repeated call with its idempotency key, once it has ended.
        is_live: Whether it is among the row's runs, and not in its archive.
        due: The row's due time for it.
    """

    items: dict[str, bytes] = field(default_factory=dict[str, bytes])
    entries: list[str] = field(default_factory=list[str])
    replies: list[Reply] = field(default_factory=list[Reply])
    is_live: bool = False
    due: float | None = None


class OldRunWriter:
    """Encodes one job."""

    def __init__(self, old: OldJob, cancellation: list[Any]) -> None:
        """`cancellation` is the stored exception for a cancelled job. A running job counts as queued."""
        job = self._job = JobRecord.read(old.id, old.record)
        self._old = old
        self._cancellation = cancellation
        self._id = job.unique_id or job.id
        self._key = job.id if job.key is None and job.parents else job.key  # A step asks with the job's id as its key.
        self._header = RunHeader(JOB_HANDLER, job.began, self._key, job.digest)
        self._metadata = RunMetadata(is_started=True, events=job.events)
        self._failure = None if job.status == DONE or old.outcome is None else decode(old.outcome)

    def run(self, prefix: str) -> OldRun:
        """Return the job in its stored form. The keys of the row's live runs begin with `prefix`."""
        is_archived = self._job.ended is not None and not self._old.is_ending
        run = self._archived() if is_archived else self._live(prefix)
        first = 0
        for page in self._old.pages:
            run.items[archive_item(self._id, EVENTS, first)] = page
            first += len(read_page(page))
        return run

    def _step(self, status: StepStatus, outcome: Any, due: float | None = None) -> StepRecord:
        job = self._job
        return StepRecord(JOB_HANDLER, STEP, status, job.tries, due, outcome, order=1, times=tuple(job.times))

    def _failed_metadata(self) -> RunMetadata:
        """The record of a failed step leaves the history, so that a retry runs it again."""
        assert self._failure is not None
        brief = [self._failure[0], self._failure[1][:500], "", None]
        return self._metadata._replace(failed=(encode_record(self._step(StepStatus.FAILED, brief)),))

    def _notes(self, slot: str = "", ticket: str = "") -> list[StepRecord]:
        job = self._job
        extras = {"needs": _NEEDS, "slot": slot, "ticket": ticket, "queue": JOB_HANDLER}
        extras |= {"lost_nodes": job.lost_nodes, "failed_on": job.failed_on}  # type: ignore[dict-item]
        notes = [StepRecord(EXTRAS_RECORD, EXTRAS, StepStatus.DONE, outcome=encode(extras))]
        return notes + [
            StepRecord(PARENT_RECORD, PARENT, StepStatus.DONE, outcome=encode(one)) for one in job.parents[-1:]
        ]

    def _call(self) -> bytes:
        assert self._old.call is not None
        args, kwargs, _ = encoded_parts(self._old.call)
        return encoded_list(args, _without_options(kwargs), encode(self._job.trace), encode(self._job.caller))

    def _live(self, prefix: str) -> OldRun:
        job = self._job
        header = self._header
        metadata = self._metadata
        records = self._notes()
        status = "running"
        due = AT_ONCE
        if self._old.is_ending and job.status == CANCELLED:  # Its next activation ends it.
            header = header._replace(is_cancelled=True)
            records.append(cancellation_record(2, Cancellation()).numbered(2))
            records.append(self._step(StepStatus.WAITING, self._failure))
        elif self._old.is_ending:
            records.append(self._step(_STEP_STATUSES[job.status], self._failure or self._old.outcome))
        elif job.status in ENDED:
            status = FAILED
            due = ONLY_FAILED
            header = header._replace(error=job.error, failure=self._failure)
            metadata = self._failed_metadata()
        elif job.status == WAITING:
            assert job.due is not None
            status = WAITING
            due = job.due
            header = header._replace(is_suspended=True)
            records.append(self._step(StepStatus.WAITING, self._failure, job.due))
        else:
            status = "queued"
            due = job.stamp / SECOND  # Due rows are woken in this order, and so come to their queue roughly in it.
            metadata = metadata._replace(is_queued=True)
            records = self._notes(SlotState.REQUESTED, new_ticket(due, bytes.fromhex(self._id[:18])))
            records += [self._step(StepStatus.WAITING, self._failure)] if job.tries else []

        entry = IndexEntry.of(status, job.began, self._id, self._key, prefix).entry
        records.append(metadata_record(metadata._replace(entry=entry)))
        header_key = prefix + self._id
        items = {header_key: encode_header(header), call_item_key(header_key): self._call()}
        items |= {record_key(header_key, 0, record.name): encode_record(record) for record in records}
        is_retrying = status == WAITING and self._failure is not None
        return OldRun(items, [entry, RETRYING + entry] if is_retrying else [entry], is_live=True, due=due)

    def _archived(self) -> OldRun:
        job = self._job
        assert job.due is not None
        is_whole = self._old.call is not None
        records = self._notes()
        metadata = self._metadata
        failure = self._cancellation if job.status == CANCELLED else self._failure
        if job.status == FAILED:
            metadata = self._failed_metadata()
        elif job.status == DONE:
            records.append(self._step(StepStatus.DONE, self._old.outcome if is_whole else None))
        elif job.times:
            records.append(self._step(StepStatus.CANCELLED, self._failure))
        error = None if failure is None else as_text(failure)
        header = self._header._replace(is_cancelled=job.status == CANCELLED, error=error)
        ended = job.stamp / SECOND
        summary = ArchivedRun(
            self._id, header, metadata, job.status, ended, math.ceil(job.due), is_whole, job.result_stamp
        )

        run = OldRun(dict.fromkeys(summary.key_items, self._id.encode()), list(summary.entries))
        run.items[archive_item(self._id)] = summary.value
        run.items[archive_item(self._id, OUTCOME)] = encode(failure or self._old.outcome)
        run.items[archive_item(self._id, STEPS, 0)] = encode(list(map(encode_record, records)))
        if is_whole:
            run.items[archive_item(self._id, CALL)] = self._call()
        if self._key is not None:
            reply = self._reply(failure)
            run.replies.append(Reply(reply_key(JOB_HANDLER, self._key), reply, min(job.due, ended + REPLY_TTL)))
            run.items |= {receipt_item(self._key): encode([row, item, reply]) for row, item, _ in job.parents}
        return run

    def _reply(self, failure: Sequence[Any] | None) -> bytes:
        job = self._job
        if failure is not None:
            return encode([job.digest, None, failure, job.status])
        assert self._old.outcome is not None
        return encoded_list(encode(job.digest), encoded_parts(self._old.outcome)[0])


def _without_options(kwargs: bytes) -> bytes:
    """Return encoded keyword arguments without those that were meant for the ledger."""
    if not any(option in kwargs for option in _OPTIONS):
        return kwargs
    reader = _msgpack.Unpacker(max_buffer_size=len(kwargs))
    reader.feed(kwargs)
    count = reader.read_map_header()
    parts = encoded_parts(_msgpack.Packer().pack_array_header(2 * count) + kwargs[reader.tell() :])
    kept = [name + value for name, value in zip(parts[::2], parts[1::2], strict=True) if name not in _OPTIONS]
    return cast("bytes", _msgpack.Packer().pack_map_header(len(kept))) + b"".join(kept)

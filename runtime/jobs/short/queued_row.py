"""`QueuedRow`: the stored form of a job to which nothing has happened yet, and the writes that lead from there. No I/O.

These are the very bytes that `RunTable` stores for such a job. A test compares the two paths.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from ...durable.rows.row_format import split_head, with_head
from ...durable.rows.row_items import RUNS, Extent
from ...durable.workflows.history.attempts import JOB_STEP
from ...durable.workflows.history.format import (
    METADATA_RECORD,
    call_item_key,
    decode,
    decode_header,
    encode,
    encode_header,
    encode_live_record,
    encode_metadata,
    encode_record,
    extras_key,
    extras_record,
    lasting_record_key,
    metadata_record,
)
from ...durable.workflows.history.keys import CALL, OUTCOME, STEPS, IndexEntry, archive_item, expiry_entry, key_items
from ...durable.workflows.history.records import (
    NEEDS_CONCURRENCY,
    NEEDS_JOB,
    STEP,
    RunExtras,
    RunHeader,
    RunMetadata,
    SlotState,
    StepRecord,
    StepStatus,
)

HANDLER = JOB_STEP
"""The name of a job's workflow, and of its queue."""

ITEMS = 4
"""The items of a queued job: its header, its call, its metadata and its extras."""

_SMALLEST_ITEM_SIZE = 1024
"""An extent states the size of its largest item, but no less than this."""

_PLACEHOLDER = b"\1" * 32
"""Stands for a ticket, which is as long. The extras of two jobs differ in nothing else, so they are encoded once."""


def _extras(slot: SlotState) -> StepRecord:
    needs = (NEEDS_JOB, NEEDS_CONCURRENCY)
    return extras_record(RunExtras(needs, slot=slot.value, ticket=_PLACEHOLDER.decode(), queue=HANDLER))


_REQUESTED_EXTRAS = encode_live_record(_extras(SlotState.REQUESTED))
_ENQUEUED_EXTRAS = encode_live_record(_extras(SlotState.ENQUEUED))
_ARCHIVED_EXTRAS = encode_record(_extras(SlotState.HELD))
_ARCHIVED_METADATA = encode_metadata(RunMetadata(is_started=True))


class RowChange(NamedTuple):
    """The parts of a `Write` that depend on the job. `entries` are added to the index of runs, or removed from it."""

    payload: bytes | None
    items: tuple[tuple[str, bytes | None], ...]
    entries: tuple[tuple[str, bool], ...] = ()


def prefix_in(payload: bytes | None) -> str | None:
    """Return how the keys of a row's run begin, if the row has one run and nothing else."""
    state, head = split_head(payload)
    if state is not None or head is None:
        return None
    extents, garbage = decode(head)
    if garbage or list(extents) != [RUNS]:
        return None
    runs = Extent(*extents[RUNS])
    return runs.prefix if runs.size == 1 else None


@dataclass
class QueuedRow:
    """A row with one queued run, which has no step yet.

    Attributes:
        id: The run's unique id.
        header: The run's header.
        call: The run's encoded arguments, trace and caller.
        ticket: The run's ticket in its queue.
        prefix: How the keys of the run's items begin.
    """

    id: str
    header: RunHeader
    call: bytes
    ticket: str
    prefix: str

    @classmethod
    def read(cls, id: str, ticket: str, prefix: str, items: Mapping[str, bytes]) -> QueuedRow | None:
        """Return the row, if `items` are exactly those of an untouched job. Raise `ValueError` for damage."""
        header_key = prefix + id
        if len(items) != ITEMS or header_key not in items:
            return None
        stored = decode_header(items[header_key])
        untouched = RunHeader(HANDLER, stored.began, stored.key, stored.arguments)
        row = cls(id, untouched, items.get(call_item_key(header_key), b""), ticket, prefix)
        is_exact = any(dict(row._items(extras)) == items for extras in (_ENQUEUED_EXTRAS, _REQUESTED_EXTRAS))
        return row if is_exact else None

    # ---- the three writes ----

    def saving(self) -> RowChange:
        """Return the first write of the row."""
        return RowChange(self._payload(), self._items(_REQUESTED_EXTRAS), ((self._listed.entry, True),))

    def confirming(self) -> RowChange:
        """Return the write which says that the queue has the ticket."""
        return RowChange(self._payload(), ((self._extras_key, self._with_ticket(_ENQUEUED_EXTRAS)),))

    def archiving(
        self,
        result: bytes,
        attempt: tuple[float, float],
        ended: float,
        seconds: float,
        *,
        is_whole: bool,
        stamp: int = 0,
    ) -> RowChange:
        """Return the write that ends the job after one attempt.

        Args:
            result: What the function has returned, encoded.
            attempt: The Unix times at which the attempt began and ended.
            ended: The Unix time of the job's end.
            seconds: For how long the job is kept.
            is_whole: Whether its arguments are kept too.
            stamp: The digest of the function's `ResultStamp`.
        """
        id = self.id
        expires = math.ceil(ended + seconds)
        times = tuple(int(moment * 1000) for moment in attempt)
        outcome = result if is_whole else None
        step = StepRecord(JOB_STEP, STEP, StepStatus.DONE, tries=1, outcome=outcome, order=1, times=times)
        summary = encode([encode_header(self.header), _ARCHIVED_METADATA, "done", ended, expires, is_whole, stamp])
        items: list[tuple[str, bytes | None]] = [
            (archive_item(id), summary),
            (archive_item(id, OUTCOME), encode(result)),
            (archive_item(id, STEPS, 0), encode([self._with_ticket(_ARCHIVED_EXTRAS), encode_record(step)])),
        ]
        items += [(key, None) for key in self._keys]
        if is_whole:
            items.append((archive_item(id, CALL), self.call))
        if self.header.key is not None:
            items += [(key, id.encode()) for key in key_items(HANDLER, [self.header.key])]

        queued = self._listed
        done = IndexEntry("done", queued.place, queued.id_digest, "")
        entries = ((queued.entry, False), (done.entry, True), (expiry_entry(expires, done), True))
        return RowChange(None, tuple(items), entries)

    # ---- their parts ----

    @property
    def header_key(self) -> str:
        """The key of the run's header."""
        return self.prefix + self.id

    @cached_property
    def _extras_key(self) -> str:
        return extras_key(self.header_key)

    @cached_property
    def _keys(self) -> tuple[str, ...]:
        metadata_key = lasting_record_key(self.header_key, METADATA_RECORD)
        return self.header_key, call_item_key(self.header_key), metadata_key, self._extras_key

    @cached_property
    def _listed(self) -> IndexEntry:
        return IndexEntry.of("queued", self.header.began, self.id, self.header.key, self.prefix)

    def _items(self, extras: bytes) -> tuple[tuple[str, bytes], ...]:
        metadata = metadata_record(RunMetadata(self._listed.entry, is_started=True, is_queued=True))
        values = (encode_header(self.header), self.call, encode_record(metadata), self._with_ticket(extras))
        return tuple(zip(self._keys, values, strict=True))

    def _with_ticket(self, extras: bytes) -> bytes:
        return extras.replace(_PLACEHOLDER, self.ticket.encode())

    def _payload(self) -> bytes:
        extent = Extent(self.prefix, 0, 1, max(len(self.call), _SMALLEST_ITEM_SIZE))
        garbage: list[Extent] = []
        return with_head(None, encode([{RUNS: extent}, garbage]), has_runs=True)

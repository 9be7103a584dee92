"""The runs of one actor as they are saved, and what the open transaction changes of them."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from ....activation.envelope import Envelope
from ....stores import Write
from ...rows.row_items import PAGE, RUNS, Extent, RowItems
from .keys import EVENTS, IndexEntry, kept_item
from .records import (
    CANCEL,
    INTERNAL,
    METADATA,
    NO_METADATA,
    Cancellation,
    RunHeader,
    RunMetadata,
    StepRecord,
    StepStatus,
    StoredRun,
    encode,
    keys_of,
    metadata_record,
    read_runs,
    step_id,
    to_value,
)
from .status import RunEvent, RunStatus, after, status_of

if TYPE_CHECKING:
    from ..replay.execution import Execution
    from ..replay.replay_check import Reached
    from .event_feed import EventFeed

SMALL = 1024
"""The least `Extent.largest` of runs, so that most records leave the row's head as it is."""

_EVENT_PAGE_BYTES = 1 << 20
_key = itemgetter(0)


@dataclass(slots=True, eq=False)
class WorkflowRun:
    """One call of a resumable handler.

    Attributes:
        id: Names it for good.
        header: Its condition as of the last write.
        call: Its encoded arguments, trace field and caller. They are dropped once a pass has them.
        call_bytes: The size of that.
        records: Its steps by name, as of the last write. Results are dropped once the handler has them.
        cause: For the span of its first pass; see `Envelope.cause`.
        callers: The asks that wait for its end; see `WaitingCallers`.
        execution: Its pass in this activation.
        blocked_reason: Why this node's code cannot go on with it. Another release may, so that is not saved.
        order: The highest order of its records.
        metadata: The rest of its condition as of the last write.
        feed: Its events, once it has emitted or is followed.
        is_held: Whether it gets a pass when it is no longer queued.
        reached: How far its last pass has come, if `replay` has put that away.
        unstored: The error that is stored in place of its result, if that cannot be.
    """

    id: str
    header: RunHeader
    call: bytes
    records: dict[str, StepRecord] = field(default_factory=dict[str, StepRecord])
    cause: object = None
    callers: dict[Envelope, None] = field(default_factory=dict[Envelope, None])
    execution: Execution | None = None
    blocked_reason: str | None = None
    order: int = 0
    call_bytes: int = 0
    metadata: RunMetadata = NO_METADATA
    feed: EventFeed | None = None
    is_held: bool = False
    reached: Reached | None = None
    unstored: Exception | None = None

    @property
    def status(self) -> RunStatus:
        """Its status as of the last write."""
        return status_of(self.header, has_begun=not self.metadata.is_queued, fits=self.blocked_reason is None)

    @property
    def is_withdrawn(self) -> bool:
        """Whether it was cancelled before it began, so that it ends without a pass."""
        is_waiting = self.metadata.is_queued and self.header.is_cancelled and self.header.error is None
        return is_waiting and all(name[0] == INTERNAL for name in self.records)

    @property
    def stop_reason(self) -> str | None:
        """Why it does not go on by itself, if it is failed or blocked."""
        return self.blocked_reason if self.header.error is None else self.header.error


class RunTable:
    """The saved runs, oldest first. The methods that begin with ``stage`` add to the open transaction.

    Attributes:
        settled_at: The due time that the open transaction gives the row, if it settles that. A record unsettles it.
        call_bytes: The bytes of the saved runs' arguments.
        has_kept: Whether this activation may have kept an ended run.
    """

    def __init__(self, items: RowItems, index: str | None, *, is_keyed: bool) -> None:
        """Start with no run. `index` is the id of the class's index, if the store keeps one.

        Only the runs of an actor that `is_keyed` are listed. The first write of a spawned one has another index's
        entry.
        """
        self._is_listed = is_keyed and index is not None
        self._index, self.has_kept, self._last_began = index, False, -math.inf
        self._metadata: dict[WorkflowRun, RunMetadata] = {}
        self._entries: dict[str, bool] = {}
        self.settled_at: float | None = None
        self._items = items
        self._prefix = (items.committed.get(RUNS) or Extent.new("p")).prefix
        self._runs: dict[str, WorkflowRun] = {}
        self.call_bytes = 0
        self._by_key: dict[str, dict[str, WorkflowRun]] = {}
        """By idempotency key, then by handler."""
        self._headers: dict[WorkflowRun, RunHeader | None] = {}
        """The staged heads; None ends a run."""
        self._records: list[tuple[WorkflowRun, str, StepRecord | None]] = []

    def __len__(self) -> int:
        """Return the number of saved runs."""
        return len(self._runs)

    def __iter__(self) -> Iterator[WorkflowRun]:
        """Iterate over the saved runs."""
        return iter(self._runs.values())

    def __contains__(self, run: WorkflowRun) -> bool:
        """Return whether a run is saved, and has not ended."""
        return run.id in self._runs

    def get(self, id: str) -> WorkflowRun | None:
        """Return the saved run of a unique id."""
        return self._runs.get(id)

    def next_began(self, now: float) -> float:
        """Return the `RunHeader.began` of a new run. It orders the runs, also if the date stands or falls."""
        self._last_began = max(now, self._last_began + 2e-6)
        return self._last_began

    def with_key(self, method: str | None, key: str) -> WorkflowRun | None:
        """Return the run that an ask with this idempotency key has started or joined, at one handler or at any."""
        found = self._by_key.get(key, {})
        return next(iter(found.values()), None) if method is None else found.get(method)

    def item_of(self, run: WorkflowRun, name: str) -> str:
        """Return the key of the item that holds a step's record."""
        return f"{self._prefix}{run.id}:{step_id(run.id, name)}"

    async def load(self) -> None:
        """Read the stored runs."""
        for stored in await stored_runs(self._items):
            run = WorkflowRun(
                stored.id,
                stored.header,
                stored.call,
                stored.records,
                blocked_reason=stored.damage,
                metadata=stored.metadata,
            )
            self._last_began = max(self._last_began, run.header.began, run.metadata.retried)
            run.order = int(max((record.order for record in run.records.values()), default=0))
            self._add(run)

    async def reload(self, run: WorkflowRun) -> None:
        """Read a run's call and records again, with the results that have left memory."""
        for stored in await stored_runs(self._items, run.id):
            run.call, run.records = stored.call, stored.records

    def _add(self, run: WorkflowRun) -> None:
        self._runs[run.id] = run
        run.call_bytes = len(run.call)
        self.call_bytes += run.call_bytes
        self._note_keys(run)

    def _note_keys(self, run: WorkflowRun) -> None:
        for key in keys_of(run.header, run.metadata):
            self._by_key.setdefault(key, {})[run.header.method] = run

    def _remove(self, run: WorkflowRun) -> None:
        del self._runs[run.id]
        self.call_bytes -= run.call_bytes
        for key in keys_of(run.header, run.metadata):
            if (found := self._by_key.get(key, {})).get(run.header.method) is run:
                del found[run.header.method]
                if not found:
                    del self._by_key[key]

    # ---- the open transaction --------------------------------------------------------------------

    @property
    def has_changes(self) -> bool:
        """Whether there is anything to write."""
        return self.settled_at is not None or bool(self._headers or self._records)

    @property
    def will_have_runs(self) -> bool:
        """Whether the row has a run after the next write."""
        return RUNS in self._items.extents

    def header(self, run: WorkflowRun) -> RunHeader | None:
        """Return a run's head as the open transaction sees it; None if the run has ended."""
        return self._headers.get(run, run.header if run.id in self._runs else None)

    def records(self, run: WorkflowRun) -> list[StepRecord]:
        """Return a run's records as the open transaction sees them."""
        seen = {**run.records, **{name: record for its, name, record in self._records if its is run}}
        return [record for record in seen.values() if record is not None]

    def metadata(self, run: WorkflowRun) -> RunMetadata:
        """Return a run's facts as the open transaction sees them."""
        return self._metadata.get(run, run.metadata)

    def staged(self) -> list[WorkflowRun]:
        """Return the runs whose heads or facts the open transaction has."""
        return list(self._headers)

    def stage_new(self, run: WorkflowRun, **metadata: Any) -> None:
        """Add a run, with some facts."""
        self._headers[run] = run.header
        self._set(run.id, to_value(run.header), 1)
        self._set(f"{run.id}:", run.call)
        self.stage_metadata(run, **metadata)

    def stage_metadata(self, run: WorkflowRun, **changes: Any) -> None:
        """Change some of a run's facts, and list the run under its status."""
        if (header := self.header(run)) is None:
            return
        old = self.metadata(run)
        new = old._replace(**changes) if changes else old
        if (entry := self._entry(run, header, new)) != old.entry:
            self._entries |= {old.entry: False, entry: True}
            new = new._replace(entry=entry)
        if new != old:
            self._headers[run], self._metadata[run] = header, new
            self._set(f"{run.id}:{step_id(run.id, METADATA)}", to_value(metadata_record(new)))

    def _entry(self, run: WorkflowRun, header: RunHeader, metadata: RunMetadata) -> str:
        status = status_of(header, has_begun=not metadata.is_queued, fits=run.blocked_reason is None)
        return IndexEntry.of(status, header.began, run.id, header.key, self._prefix).entry if self._is_listed else ""

    def is_listed(self, run: WorkflowRun) -> bool:
        """Return whether the index has a run under its status. Release 0.3 lists none."""
        return run.metadata.entry == self._entry(run, run.header, run.metadata)

    def stage_events(self, run: WorkflowRun) -> None:
        """Save the events of a run that are new."""
        log = None if run.feed is None else run.feed.log
        if log is not None and len(log.events) > (saved := self.metadata(run).events) and self.header(run) is not None:
            self._items.changes |= {kept_item(run.id, EVENTS, first): page for first, page in log.pages(saved)}
            self.stage_metadata(run, events=len(log.events))

    def stage_kept(self, items: Mapping[str, bytes | None], entries: Mapping[str, bool]) -> None:
        """Change the items and the entries of ended runs."""
        self.has_kept = True
        self._items.changes |= items
        self._entries |= entries

    def with_entries(self, write: Write) -> Write:
        """Add the changes of the index to a write."""
        if not any(self._entries) or self._index is None:
            return write
        return write._replace(index_id=self._index, entries=(*write.entries, *filter(_key, self._entries.items())))

    def stage(self, run: WorkflowRun, event: RunEvent, error: str = "", failure: list[Any] | None = None) -> None:
        """Change a run's head by an event; see `status.after`."""
        if (header := self.header(run)) is not None and (new := after(header, event, error, failure)) != header:
            self._set(run.id, to_value(new))
            self._headers[run] = new
            self.stage_metadata(run)

    def stage_record(self, run: WorkflowRun, record: StepRecord, order: float | None = None) -> None:
        """Add or replace a step's record. By default it follows all others."""
        if (header := self.header(run)) is None:
            return
        if order is None:
            order = run.order = run.order + 1
        record, self.settled_at = record.numbered(order), None
        self._set(f"{run.id}:{step_id(run.id, record.name)}", to_value(record))
        self._records.append((run, record.name, record))
        if run.feed is not None:
            self.stage_events(run)
        if header.is_suspended or header.crashes:
            self.stage(run, RunEvent.STIRRED if record.is_open else RunEvent.PROGRESSED)

    def stage_cancellation(self, run: WorkflowRun, how: Cancellation | None = None) -> None:
        """Add a cancellation to a run's outcomes."""
        self.stage(run, RunEvent.CANCELLED)
        self.stage_record(
            run, StepRecord(f"{INTERNAL}{CANCEL} {run.order + 1}", CANCEL, StepStatus.DONE, outcome=how and encode(how))
        )

    def stage_removal(self, run: WorkflowRun, name: str) -> None:
        """Remove a step's record."""
        if self.header(run) is not None:
            self._records.append((run, name, None))
            self._set(f"{run.id}:{step_id(run.id, name)}", None)

    def stage_end(self, run: WorkflowRun, *, is_kept: bool = False) -> None:
        """Remove a run, and its events unless it `is_kept`."""
        if self.header(run) is None:
            return
        self._headers[run], self._entries[self.metadata(run).entry] = None, False
        if self.metadata(run).events and not is_kept:
            self._items.discard(kept_item(run.id), f"{kept_item(run.id)};", _EVENT_PAGE_BYTES)
        names = {METADATA, *run.records, *(name for its, name, _ in self._records if its is run)}
        largest = self._items.extents[RUNS].largest
        self._set(run.id, None, -1)
        if len(names) > PAGE or run.blocked_reason is not None:  # the names of damaged records are not known
            self._items.discard(self._prefix + run.id, f"{self._prefix}{run.id};", largest)
        else:
            start = f"{self._prefix}{run.id}:"
            self._items.changes.update(dict.fromkeys([start, *[start + step_id(run.id, one) for one in sorted(names)]]))

    def _set(self, key: str, value: bytes | None, runs: int = 0) -> None:
        """Change an item, and the number of runs."""
        items = self._items
        items.changes[self._prefix + key] = value
        _, _, count, largest = items.extents.get(RUNS) or Extent(self._prefix, largest=SMALL)
        if runs or len(value or b"") > largest:
            items.resize(RUNS, Extent(self._prefix, 0, count + runs, max(largest, len(value or b""))))

    def commit(self) -> list[tuple[WorkflowRun, RunHeader | None]]:
        """Take the changes as saved. Return each run whose head has changed, with the one before; None if it is new."""
        headers, records = self._headers, self._records
        for run, metadata in self._metadata.items():
            has_joined, run.metadata = metadata.joined is not run.metadata.joined, metadata
            if has_joined and run in self:
                self._note_keys(run)
        self.roll_back()
        for run, name, record in records:
            if record is None:
                run.records.pop(name, None)
            else:
                run.records[name] = record
                if run.execution is not None and not record.is_open:
                    run.execution.saved(record)
        changed: list[tuple[WorkflowRun, RunHeader | None]] = []
        for run, header in headers.items():
            changed.append((run, before := run.header if run in self else None))
            if header is None:
                self._remove(run)
            else:
                run.header = header
                if before is None:
                    self._add(run)
        return changed

    def roll_back(self) -> None:
        """Forget the changes since the last write."""
        self._headers, self._records, self._metadata, self._entries, self.settled_at = {}, [], {}, {}, None

    def draft(self) -> Any:
        """Return a copy of what handlers have changed since the last write, for `restore`."""
        return dict(self._headers), list(self._records), dict(self._metadata), dict(self._entries)

    def restore(self, draft: Any) -> None:
        """Replace those changes by a `draft`, or by none."""
        headers, records, metadata, entries = draft or ((), (), (), ())
        self._headers, self._records, self._metadata, self._entries = (
            dict(headers),
            list(records),
            dict(metadata),
            dict(entries),
        )


async def stored_runs(items: RowItems, id: str = "") -> list[StoredRun]:
    """Read the runs of a row, or the one of an id."""
    if (extent := items.committed.get(RUNS)) is None:
        return []
    start, until = (extent.prefix + id[:-1], f"{extent.prefix}{id};") if id else (extent.prefix, extent.bound)
    found = read_runs(extent.prefix, [item async for item in items.between(start, until, extent.largest)])
    return [run for run in found if run.id.startswith(id)]

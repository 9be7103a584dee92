"""The runs of one actor as they are saved, and what the open transaction changes of them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...activation.envelope import Envelope
from ..rows.row_items import PAGE, RUNS, Extent, RowItems
from .records import CANCEL, OWN, Head, Record, Status, StoredRun, read_runs, step_id, to_value
from .status import Event, RunStatus, after, status_of

if TYPE_CHECKING:
    from .steps import Pass

SMALL = 1024
"""The least `Extent.largest` of runs, so that most records leave the row's head as it is."""


@dataclass(slots=True, eq=False)
class Run:
    """One call of a resumable handler.

    Attributes:
        id: Names it for good.
        head: Its condition as of the last write.
        call: Its encoded arguments, trace field and caller. They are dropped once a pass has them.
        call_bytes: The size of that.
        records: Its steps by name, as of the last write. Results are dropped once the handler has them.
        cause: For the span of its first pass; see `Envelope.cause`.
        askers: The asks that wait for its end; see `Askers`.
        current: Its pass in this activation.
        misfit: Why this node's code cannot go on with it. Another release may, so that is not saved.
        order: The highest order of its records.
    """

    id: str
    head: Head
    call: bytes
    records: dict[str, Record] = field(default_factory=dict[str, Record])
    cause: object = None
    askers: dict[Envelope, None] = field(default_factory=dict[Envelope, None])
    current: Pass | None = None
    misfit: str | None = None
    order: int = 0
    call_bytes: int = 0

    @property
    def status(self) -> RunStatus:
        """Its status as of the last write."""
        return status_of(self.head, has_begun=self.current is not None or self.order > 0, fits=self.misfit is None)

    @property
    def trouble(self) -> str | None:
        """Why it does not go on by itself, if it is failed or blocked."""
        return self.misfit if self.head.error is None else self.head.error


class RunTable:
    """The saved runs, oldest first. The methods that begin with ``stage`` add to the open transaction.

    Attributes:
        settled_at: The due time that the open transaction gives the row, if it settles that. A record unsettles it.
        call_bytes: The bytes of the saved runs' arguments.
    """

    def __init__(self, items: RowItems) -> None:
        """Start with no run."""
        self.settled_at: float | None = None
        self._items = items
        self._prefix = (items.committed.get(RUNS) or Extent.new("p")).prefix
        self._runs: dict[str, Run] = {}
        self.call_bytes = 0
        self._by_key: dict[str, dict[str, Run]] = {}
        """By idempotency key, then by handler."""
        self._heads: dict[Run, Head | None] = {}
        """The staged heads; None ends a run."""
        self._records: list[tuple[Run, str, Record | None]] = []

    def __len__(self) -> int:
        """Return the number of saved runs."""
        return len(self._runs)

    def __iter__(self) -> Iterator[Run]:
        """Iterate over the saved runs."""
        return iter(self._runs.values())

    def __contains__(self, run: Run) -> bool:
        """Return whether a run is saved, and has not ended."""
        return run.id in self._runs

    def with_key(self, method: str | None, key: str) -> Run | None:
        """Return the run that an ask with this idempotency key has started, at one handler or at any."""
        found = self._by_key.get(key, {})
        return next(iter(found.values()), None) if method is None else found.get(method)

    def item_of(self, run: Run, name: str) -> str:
        """Return the key of the item that holds a step's record."""
        return f"{self._prefix}{run.id}:{step_id(run.id, name)}"

    async def load(self) -> None:
        """Read the stored runs."""
        for stored in await stored_runs(self._items):
            run = Run(stored.id, stored.head, stored.call, stored.records, misfit=stored.damage)
            run.order = int(max((record.order for record in run.records.values()), default=0))
            self._add(run)

    async def reload(self, run: Run) -> None:
        """Read a run's call and records again, with the results that have left memory."""
        for stored in await stored_runs(self._items, run.id):
            run.call, run.records = stored.call, stored.records

    def _add(self, run: Run) -> None:
        self._runs[run.id] = run
        run.call_bytes = len(run.call)
        self.call_bytes += run.call_bytes
        if run.head.key is not None:
            self._by_key.setdefault(run.head.key, {})[run.head.method] = run

    def _remove(self, run: Run) -> None:
        del self._runs[run.id]
        self.call_bytes -= run.call_bytes
        if (key := run.head.key) is not None:
            self._by_key[key].pop(run.head.method, None)
            if not self._by_key[key]:
                del self._by_key[key]

    # ---- the open transaction --------------------------------------------------------------------

    @property
    def has_changes(self) -> bool:
        """Whether there is anything to write."""
        return self.settled_at is not None or bool(self._heads or self._records)

    @property
    def will_have_runs(self) -> bool:
        """Whether the row has a run after the next write."""
        return RUNS in self._items.extents

    def head(self, run: Run) -> Head | None:
        """Return a run's head as the open transaction sees it; None if the run has ended."""
        return self._heads.get(run, run.head if run.id in self._runs else None)

    def records(self, run: Run) -> list[Record]:
        """Return a run's records as the open transaction sees them."""
        seen = {**run.records, **{name: record for its, name, record in self._records if its is run}}
        return [record for record in seen.values() if record is not None]

    def stage_new(self, run: Run) -> None:
        """Add a run."""
        self._heads[run] = run.head
        self._set(run.id, to_value(run.head), 1)
        self._set(f"{run.id}:", run.call)

    def stage(self, run: Run, event: Event, error: str = "", failure: list[Any] | None = None) -> None:
        """Change a run's head by an event; see `status.after`."""
        if (head := self.head(run)) is not None and (new := after(head, event, error, failure)) != head:
            self._set(run.id, to_value(new))
            self._heads[run] = new

    def stage_record(self, run: Run, record: Record, order: float | None = None) -> None:
        """Add or replace a step's record. By default it follows all others."""
        if (head := self.head(run)) is None:
            return
        if order is None:
            order = run.order = run.order + 1
        record, self.settled_at = record.numbered(order), None
        self._set(f"{run.id}:{step_id(run.id, record.name)}", to_value(record))
        self._records.append((run, record.name, record))
        if head.is_resting or head.lost:
            self.stage(run, Event.STIRRED if record.is_open else Event.PROGRESSED)

    def stage_cancellation(self, run: Run) -> None:
        """Add a cancellation to a run's outcomes."""
        self.stage(run, Event.CANCELLED)
        self.stage_record(run, Record(f"{OWN}{CANCEL} {run.order + 1}", CANCEL, Status.DONE))

    def stage_removal(self, run: Run, name: str) -> None:
        """Remove a step's record."""
        if self.head(run) is not None:
            self._records.append((run, name, None))
            self._set(f"{run.id}:{step_id(run.id, name)}", None)

    def stage_end(self, run: Run) -> None:
        """Remove a run."""
        if self.head(run) is None:
            return
        self._heads[run] = None
        names = {*run.records, *(name for its, name, _ in self._records if its is run)}
        largest = self._items.extents[RUNS].largest
        self._set(run.id, None, -1)
        if len(names) > PAGE or run.misfit is not None:  # the names of damaged records are not known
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

    def commit(self) -> list[tuple[Run, Head | None]]:
        """Take the changes as saved. Return each run whose head has changed, with the one before; None if it is new."""
        heads, records = self._heads, self._records
        self.roll_back()
        for run, name, record in records:
            if record is None:
                run.records.pop(name, None)
            else:
                run.records[name] = record
                if run.current is not None and not record.is_open:
                    run.current.saved(record)
        changed: list[tuple[Run, Head | None]] = []
        for run, head in heads.items():
            changed.append((run, before := run.head if run in self else None))
            if head is None:
                self._remove(run)
            else:
                run.head = head
                if before is None:
                    self._add(run)
        return changed

    def roll_back(self) -> None:
        """Forget the changes since the last write."""
        self._heads, self._records, self.settled_at = {}, [], None

    def draft(self) -> Any:
        """Return a copy of what handlers have changed since the last write, for `restore`."""
        return dict(self._heads), list(self._records)

    def restore(self, draft: Any) -> None:
        """Replace those changes by a `draft`, or by none."""
        self._heads, self._records = ({}, []) if draft is None else (dict(draft[0]), list(draft[1]))


async def stored_runs(items: RowItems, id: str = "") -> list[StoredRun]:
    """Read the runs of a row, or the one of an id."""
    if (extent := items.committed.get(RUNS)) is None:
        return []
    start, until = (extent.prefix + id[:-1], f"{extent.prefix}{id};") if id else (extent.prefix, extent.bound)
    found = read_runs(extent.prefix, [item async for item in items.between(start, until, extent.largest)])
    return [run for run in found if run.id.startswith(id)]

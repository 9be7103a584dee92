"""The runs of one actor as they are saved, and what the open transaction changes of them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic

from ...activation.envelope import Envelope
from ..row_items import PAGE, RUNS, Extent, RowItems
from .records import Head, Record, StoredRun, read_runs, step_id, to_value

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
        call: Its encoded arguments, trace field and caller.
        records: Its steps by name, as of the last write. Results are dropped once the handler has them.
        cause: For the span of its first pass; see `Envelope.cause`.
        askers: The asks that wait for its end.
        current: Its pass in this activation.
        held: Why this node's code cannot go on with it. Another release may, so that is not saved.
    """

    id: str
    head: Head
    call: bytes
    records: dict[str, Record] = field(default_factory=dict[str, Record])
    cause: object = None
    askers: list[Envelope] = field(default_factory=list[Envelope])
    current: Pass | None = None
    held: str | None = None
    order: int = 0

    @property
    def is_awaited(self) -> bool:
        """Whether a caller still waits for it."""
        now = monotonic()
        self.askers = [asker for asker in self.askers if asker.deadline > now]
        return bool(self.askers)

    @property
    def is_resting(self) -> bool:
        """Whether it only waits."""
        return self.current is not None and self.current.is_resting and self.trouble is None

    @property
    def trouble(self) -> str | None:
        """Why it does not go on."""
        return self.head.error or self.held


class RunTable:
    """The saved runs, oldest first. The methods that begin with ``stage`` add to the open transaction.

    Attributes:
        settled_at: The due time that the open transaction gives the row, if it settles that. A record unsettles it.
    """

    def __init__(self, items: RowItems) -> None:
        """Start with no run."""
        self.settled_at: float | None = None
        self._items = items
        self._prefix = (items.committed.get(RUNS) or Extent.new("p")).prefix
        self._runs: dict[str, Run] = {}
        self._by_key: dict[tuple[str, str], Run] = {}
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

    def with_key(self, method: str, key: str) -> Run | None:
        """Return the run that an ask with this idempotency key has started."""
        return self._by_key.get((method, key))

    async def load(self) -> None:
        """Read the stored runs."""
        for stored in await stored_runs(self._items):
            run = Run(stored.id, stored.head, stored.call, stored.records)
            run.order = max((record.order for record in run.records.values()), default=0)
            self._add(run)

    async def reload(self, run: Run) -> None:
        """Read a run's records again, with the results that have left memory."""
        for stored in await stored_runs(self._items, run.id):
            run.records = stored.records

    def _add(self, run: Run) -> None:
        self._runs[run.id] = run
        if run.head.key is not None:
            self._by_key[run.head.method, run.head.key] = run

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

    def stage(self, run: Run, **changes: Any) -> None:
        """Change fields of a run's head."""
        if (head := self.head(run)) is not None and (new := head._replace(**changes)) != head:
            self._heads[run] = new
            self._set(run.id, to_value(new))

    def stage_record(self, run: Run, record: Record) -> None:
        """Add or replace a step's record."""
        if (head := self.head(run)) is None:
            return
        run.order += 1
        record, self.settled_at = record.numbered(run.order), None
        self._records.append((run, record.name, record))
        self._set(f"{run.id}:{step_id(run.id, record.name)}", to_value(record))
        if head.is_resting or (head.lost and not record.is_open):
            self.stage(run, is_resting=False, lost=0)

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
        if len(names) > PAGE:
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
                del run.records[name]
            else:
                run.records[name] = record
        changed: list[tuple[Run, Head | None]] = []
        for run, head in heads.items():
            changed.append((run, run.head if run in self else None))
            if head is None:
                del self._runs[run.id]
                if run.head.key is not None:
                    del self._by_key[run.head.method, run.head.key]
            else:
                run.head = head
                self._add(run)
        return changed

    def roll_back(self) -> None:
        """Forget the changes since the last write."""
        self._heads, self._records, self.settled_at = {}, [], None

    def draft(self) -> dict[Run, Head | None]:
        """Return a copy of what handlers have changed since the last write, for `restore`."""
        return dict(self._heads)

    def restore(self, draft: dict[Run, Head | None] | None) -> None:
        """Replace those changes by a `draft`, or by none."""
        self._heads = dict(draft or {})


async def stored_runs(items: RowItems, id: str = "") -> list[StoredRun]:
    """Read the runs of a row, or the one of an id."""
    if (extent := items.committed.get(RUNS)) is None:
        return []
    after, until = (extent.prefix + id[:-1], f"{extent.prefix}{id};") if id else (extent.prefix, extent.bound)
    found = read_runs(extent.prefix, [item async for item in items.between(after, until, extent.largest)])
    return [run for run in found if run.id.startswith(id)]

"""Polls the store for rows that are due, so that their actors are activated on time.

Every `POLL_INTERVAL` seconds, the node queries the rows that are due soon. It sets an alarm for each inactive actor
that it owns; an active actor fires its own reminders. If two nodes both consider themselves the owner, the claim of the
row decides. The same loop starts the hourly clean-up of the store.

Three situations change what a poll reads:

* A backlog stays due in the store for a long time, and its keys are already in memory. While there is a large one, most
  polls skip the rows that were overdue at the previous poll.
* Failed runs stay due until an operator acts, but only a new owner has to find them. While the view stays the same,
  most polls read no more than one page of them.
* After the wall clock has jumped back, repeating reminders may be scheduled too far ahead. The next poll looks further
  ahead and activates those actors at once, so that they reschedule their reminders.
"""

import asyncio
import contextlib
import functools
import random
import time
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import StoreError

from ...actors.actor import ActorType
from ...actors.ref import is_spawned
from ...discovery.partitions.groups import RUN_QUEUE_GROUP
from ..flow.slices import UPDATE, SlicedWork, run_to_end
from .access import scan
from .reminders.alarms import LOOKAHEAD
from .reminders.clock_mark import ClockMark
from .retention.time_to_live import TimeToLive
from .rows.row_items import AFTER_FAILED, AFTER_PARKED, AT_ONCE, ONLY_FAILED, PARKED
from .rows.row_names import actor_of_row, row_id

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..stores import Store
    from .access.node_store import NodeStore
    from .inspection.orphans import Orphans
    from .retention.retention import Retention
    from .turn.cell import TransactionalCell
    from .workflows.node_workflows import NodeWorkflows

PAGE = 500
"""Rows per query."""

POLL_INTERVAL = 5.0
"""Seconds between polls for reminders that are due soon."""

LARGE_BACKLOG = 2000
"""The number of due actors, held back by backpressure, from which polls skip the overdue rows."""

SKIPPING_POLLS = 11
"""How many polls skip the overdue rows between two that read them all."""

POLLS_AFTER_VIEW_CHANGE = 12
"""How many polls read all failed runs after a change of the view. A former owner may still be saving some."""

POLLS_PER_READ_OF_FAILED = 60
"""After those, one poll in so many reads them all. It finds any that a node outside the cluster has left."""

PRUNE_INTERVAL = 3600.0
"""Seconds between clean-ups of the store."""

FIRST_PRUNE = 10.0, 60.0
"""The range of seconds from a node's start to its first clean-up. A process may live for much less than an hour."""

_ClassLookup = Callable[[str], ActorType | None]
"""Returns the class that is stored under a name, or None if this node does not have it."""

_DuePage = list[tuple[float, str]]
"""The due times and names of some rows, earliest first, as the store returns them."""


class _AmbiguousRow(NamedTuple):
    """A due row whose name could stand for two keys; see `legacy.former_rows`."""

    due: float
    class_name: str
    key_in_name: Any


class Poll:
    """One node's polling loop. It calls `on_poll` at the start of each round."""

    def __init__(
        self,
        host: Host,
        store: NodeStore,
        runs: NodeWorkflows,
        retention: Retention,
        orphans: Orphans,
        on_poll: Callable[[], None],
        on_old_job_row: Callable[[str, str], None],
    ) -> None:
        self._on_old_job_row = on_old_job_row
        self._on_poll = on_poll
        self._host = host
        self._store = store
        self._runs = runs
        self._retention = retention
        self._orphans = orphans
        self._clock_mark = ClockMark(host.wall_clock, host.node_id)
        self._recheck_until = 0.0
        """Rows that are due up to this Unix time may have been scheduled by a wrong clock. 0 if there are none."""
        self._last_poll_began = 0.0
        """The Unix time at which the last successful poll began."""
        self._skips_left = 0
        """How many more polls may skip a large backlog."""
        self._polls_in_view = 0
        """How many polls have succeeded since the view changed."""
        self._poll_now = asyncio.Event()
        """Set when the view or the clock has changed."""
        host.wall_clock.listen(self._on_clock_jump)

    def view_changed(self) -> None:
        """Poll at once, for the actors that this node may have gained."""
        self._clock_mark.view_changed()
        self._polls_in_view = 0
        self._poll_now.set()

    def _on_clock_jump(self, seconds_back: float) -> None:
        self._recheck_reminders(seconds_back)
        self._poll_now.set()  # A jump in either direction is recorded in the store at once.

    def _recheck_reminders(self, seconds_back: float) -> None:
        """If the clock has jumped back, have the next poll wake the actors whose reminders may need rescheduling."""
        if not seconds_back:
            return
        # Only reminders that repeat within the jump need it. They are due at most the jump plus one period from now.
        latest_due = time.time() + 2 * seconds_back + LOOKAHEAD
        self._recheck_until = max(self._recheck_until, latest_due)
        self._poll_now.set()

    async def run(self, store: Store) -> None:
        """Poll for due rows and start the clean-ups, until cancelled."""
        prune_at = monotonic() + random.Random(self._host.node_id).uniform(*FIRST_PRUNE)
        while True:
            if self._poll_now.is_set():  # With a new view or time, the backlog in memory may be incomplete.
                self._skips_left = 0
            self._poll_now.clear()

            self._on_poll()
            await self._store.look_for_return()
            try:
                await self._clock_mark.update(store)
            except StoreError as error:
                self._host.log.warning("a step of the date could not be noted in the store", error=str(error))

            try:
                with self._runs.parents.polling() as includes_parked:
                    await self._poll_once(store, includes_parked=includes_parked)
                if monotonic() > prune_at:
                    prune_at = monotonic() + PRUNE_INTERVAL
                    self._host.background(self._prune(store))  # It may take minutes, and must not delay reminders.
            except StoreError as error:
                self._host.log.warning("the query for due reminders failed", error=str(error))

            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL):
                    await self._poll_now.wait()

    async def _prune(self, store: Store) -> None:
        """Delete expired replies and kept runs, and the rows and receipts that are no longer needed."""
        try:
            await store.prune(self._host.wall_clock.earliest())
        except StoreError as error:
            self._host.log.warning("expired replies could not be deleted", error=str(error))
        if self._retention.collector is not None:
            await self._runs.index.sweep(self._retention.collector.store)
            await self._retention.collector.walk()

    async def _poll_once(self, store: Store, *, includes_parked: bool) -> None:
        """Read the rows that are due soon, and set the alarms of their actors."""
        class_of = functools.cache(self._store.class_of)
        after = None if includes_parked else AFTER_PARKED
        before = max(time.time() + LOOKAHEAD, self._recheck_until)

        has_read_clock_mark = False
        async for page in self._due_pages(store, before, after):
            # The clock mark sorts directly after the parked rows.
            if not has_read_clock_mark and not _is_full_of_parked_rows(page):
                has_read_clock_mark = True
                self._recheck_reminders(self._clock_mark.read(page))

            ambiguous_rows: list[_AmbiguousRow] = []
            own_rows = await self._store.without_unclaimed_objects(page)
            await run_to_end(self._set_alarms(own_rows, class_of, ambiguous_rows))
            for row in ambiguous_rows:
                key = await self._store.key_of(store, row.class_name, row.key_in_name)
                self._set_alarm(row.due, row.class_name, key, class_of)

        if self._recheck_until <= before:  # Otherwise it was raised during this poll, and the next one must cover it.
            self._recheck_until = 0.0

    async def _due_pages(self, store: Store, before: float, after: tuple[float, str] | None) -> AsyncIterator[_DuePage]:
        """Yield the rows that are due before a time, except a large backlog and failed runs that are in memory."""
        began = time.time()
        backlog_size = sum(count for _, count, _ in self._runs.alarms.describe_held())
        may_skip = backlog_size >= LARGE_BACKLOG and self._skips_left > 0

        polls = self._polls_in_view
        if polls < POLLS_AFTER_VIEW_CHANGE or polls % POLLS_PER_READ_OF_FAILED == 0:
            pages = scan.due_rows(store, before, after, PAGE)
        else:
            pages = _scan_past_failed_runs(store, before, after)

        async for page in pages:
            yield page
            # Parked rows and the clock mark sort before `AT_ONCE`, and are never skipped.
            if may_skip and page and AT_ONCE <= _last_due(page) < self._last_poll_began:
                after_backlog = (self._last_poll_began, "")
                async for later_page in scan.due_rows(store, before, after_backlog, PAGE):
                    yield later_page
                break

        if may_skip:
            self._skips_left -= 1
        else:
            self._skips_left = SKIPPING_POLLS
        self._last_poll_began = began
        self._polls_in_view += 1

    def _set_alarms(self, page: _DuePage, class_of: _ClassLookup, ambiguous_rows: list[_AmbiguousRow]) -> SlicedWork:
        """Set the alarms for a page of rows, in slices that do not block the event loop.

        A row whose key must be looked up in the store is appended to `ambiguous_rows` instead, since this cannot await.
        """
        for due, row in page:
            yield UPDATE
            actor = actor_of_row(row)
            if actor is None:  # such as the clock mark
                continue
            class_name, key = actor
            if is_spawned(key):  # Only keyed actors are activated on demand.
                continue
            if self._store.may_be_former(key):
                ambiguous_rows.append(_AmbiguousRow(due, class_name, key))
            else:
                self._set_alarm(due, class_name, key, class_of)

    def _set_alarm(self, due: float, class_name: str, key: Any, class_of: _ClassLookup) -> None:
        """Have an actor woken at its due time, if this node owns it and no activation is already seeing to that."""
        actor_type = class_of(class_name)
        if actor_type is None:
            if due < time.time():
                self._orphans.report_overdue(class_name, key)
            return

        classes = self._host.classes
        actor_class = classes.of(actor_type)
        if actor_class.is_job:  # The row is from before the function had a ledger.
            self._on_old_job_row(class_name, row_id(class_name, key))
            return
        if class_name == RUN_QUEUE_GROUP:
            self._on_old_job_row(key[0], row_id(class_name, key))
        cell = actor_class.cells.get(key)
        if cell is None:
            # Dead-lettered runs keep a row due, but wait for an operator. Only the actor's other work counts.
            failed_runs = self._runs.failed.get((actor_class, key))
            if failed_runs is not None and failed_runs.due is not None:
                due = failed_runs.due
        elif cell.actor is not None and not cell.life.is_ending:
            # An active actor needs an alarm only for its expiry, which can come while reads keep it active.
            time_to_live = cast("TransactionalCell", cell).participant(TimeToLive)
            if time_to_live is None or not time_to_live.is_running:
                return

        if classes.owner_or_none(actor_class, key) != self._host.node_id:
            return
        if due <= self._recheck_until:
            due = min(due, time.time())
        self._runs.alarms.expect(actor_class, key, due)


def _scan_past_failed_runs(
    store: Store, before: float, after: tuple[float, str] | None
) -> scan.Scan[tuple[float, str]]:
    """Scan like `scan.due_rows`, but once a page ends among the rows that have only failed runs, skip the others."""

    async def read(cursor: tuple[float, str] | None) -> tuple[_DuePage, tuple[float, str] | None]:
        page = await store.due(before, cursor, PAGE)
        if len(page) < PAGE:
            return page, None
        return page, AFTER_FAILED if _last_due(page) == ONLY_FAILED else page[-1]

    return scan.Scan(read, after)


def _last_due(page: _DuePage) -> float:
    due, _ = page[-1]
    return due


def _is_full_of_parked_rows(page: _DuePage) -> bool:
    return len(page) >= PAGE and _last_due(page) == PARKED

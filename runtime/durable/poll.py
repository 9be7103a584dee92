"""Polls the store for rows that are due, and has their actors activated on time.

Every `POLL_INTERVAL` seconds the node queries the rows that are due soon, and expects those that it owns. If two nodes
both consider themselves the owner, the claim decides. An active actor fires its own reminders.

A backlog stays due in the store for a long time, and its keys are in memory already. So while there is a large one,
most polls skip the rows that were overdue at the previous poll.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import random
import time
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import StoreError

from ...actors.actor import ActorType
from ...actors.ref import is_spawned
from ..flow.slices import UPDATE, Job, run_to_end
from .access import scan
from .reminders.alarms import LOOKAHEAD
from .reminders.clock_mark import ClockMark
from .retention.time_to_live import TimeToLive
from .rows.row_items import AFTER_PARKED, AT_ONCE, PARKED
from .rows.row_names import actor_of_row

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
SKIPPING_POLLS = 11
"""With so many held actors, so many polls in a row skip the overdue rows."""

PRUNE_INTERVAL = 3600.0
"""Seconds between deletions of expired replies."""

FIRST_PRUNE = 10.0, 60.0
"""The range of seconds from a node's start to its first deletion. A process may live for much less than an hour."""

_ClassOf = Callable[[str], ActorType | None]


class Poll:
    """The polling of one node."""

    def __init__(
        self,
        host: Host,
        store: NodeStore,
        runs: NodeWorkflows,
        retention: Retention,
        orphans: Orphans,
        on_poll: Callable[[], None],
    ) -> None:
        self._on_poll = on_poll
        self._host = host
        self._store = store
        self._runs = runs
        self._retention = retention
        self._orphans = orphans
        self._suspect_until = 0.0
        """Until the next poll has ended: the due time up to which rows may have been planned by a wrong clock."""
        self._clock_mark = ClockMark(host.wall_clock, host.node_id)
        self._polled_at = 0.0
        """The Unix time at which the last successful poll began."""
        self._skips_left = 0
        self._look_again = asyncio.Event()
        host.wall_clock.listen(self._on_clock_jump)

    def view_changed(self) -> None:
        """Poll at once, for the actors that this node may have gained."""
        self._clock_mark.view_changed()
        self._look_again.set()

    def _on_clock_jump(self, fall: float) -> None:
        """Mark the step in the store at once."""
        self._suspect(fall)
        self._look_again.set()

    def _suspect(self, fall: float) -> None:
        """After a step back, wake the actors whose reminders may repeat within the step, and so need a restart."""
        if fall:
            self._suspect_until = max(self._suspect_until, time.time() + 2 * fall + LOOKAHEAD)
            self._look_again.set()

    async def run(self, store: Store) -> None:
        """Poll for due reminders and delete expired replies, until cancelled."""
        prune_at = monotonic() + random.Random(self._host.node_id).uniform(*FIRST_PRUNE)
        while True:
            if self._look_again.is_set():  # The view or the clock has changed.
                self._skips_left = 0
            self._look_again.clear()
            self._on_poll()
            await self._store.look_for_return()
            try:
                await self._clock_mark.update(store)
            except StoreError as error:
                self._host.log.warning("a step of the date could not be noted in the store", error=str(error))
            try:
                await self._look_for_due(store)
                if monotonic() > prune_at:
                    prune_at = monotonic() + PRUNE_INTERVAL
                    self._host.background(self._prune(store))  # it may take minutes, and must not delay reminders
            except StoreError as error:
                self._host.log.warning("the query for due reminders failed", error=str(error))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(POLL_INTERVAL):
                    await self._look_again.wait()

    async def _prune(self, store: Store) -> None:
        try:
            await store.prune(self._host.wall_clock.earliest())
        except StoreError as error:
            self._host.log.warning("expired replies could not be deleted", error=str(error))
        if self._retention.collector is not None:
            await self._runs.index.sweep(self._retention.collector.store)
            await self._retention.collector.walk()

    async def _look_for_due(self, store: Store) -> None:
        class_of = functools.cache(self._store.class_of)
        last = None if self._runs.parents.must_poll() else AFTER_PARKED
        is_first = True
        before = max(time.time() + LOOKAHEAD, self._suspect_until)
        async for page in self._due_pages(store, before, last):
            if is_first and (len(page) < PAGE or page[-1][0] != PARKED):
                is_first = False
                self._suspect(self._clock_mark.read(page))
            doubtful: list[tuple[float, str, Any]] = []
            await run_to_end(self._expect_each(page, class_of, doubtful))
            for due, name, written in doubtful:
                self._expect_if_idle(due, name, await self._store.key_of(store, name, written), class_of)
        if self._suspect_until <= before:
            self._suspect_until = 0.0

    async def _due_pages(
        self, store: Store, before: float, after: tuple[float, str] | None
    ) -> AsyncIterator[list[tuple[float, str]]]:
        """Yield the due times and names of the rows that are due before a time, except those of a known backlog."""
        began = time.time()
        held = sum(count for _, count, _ in self._runs.alarms.describe_held())
        may_skip = held >= LARGE_BACKLOG and self._skips_left > 0
        async for page in scan.due_rows(store, before, after, PAGE):
            yield page
            # Parked rows and the clock's marks come first, and are never skipped.
            if may_skip and page and AT_ONCE <= page[-1][0] < self._polled_at:
                async for later_page in scan.due_rows(store, before, (self._polled_at, ""), PAGE):
                    yield later_page
                break
        self._skips_left = self._skips_left - 1 if may_skip else SKIPPING_POLLS
        self._polled_at = began

    def _expect_each(
        self, page: list[tuple[float, str]], class_of: _ClassOf, doubtful: list[tuple[float, str, Any]]
    ) -> Job:
        """Expect the reminders of some rows. Add those to `doubtful` whose key only the row's mark can tell."""
        for due, row in page:
            yield UPDATE
            if (found := actor_of_row(row)) is None or is_spawned(found[1]):
                continue
            if self._store.may_be_former(found[1]):
                doubtful.append((due, *found))
            else:
                self._expect_if_idle(due, *found, class_of)

    def _expect_if_idle(self, due: float, name: str, key: Any, class_of: _ClassOf) -> None:
        if (actor := class_of(name)) is None:
            if due < time.time():
                self._orphans.report_overdue(name, key)
            return
        classes = self._host.classes
        actor_class = classes.of(actor)
        cell = actor_class.cells.get(key)
        is_active = cell is not None and cell.actor is not None and not cell.life.is_ending
        if is_active and (time_to_live := cast("TransactionalCell", cell).participant(TimeToLive)) is not None:
            is_active = not time_to_live.is_running  # an actor may expire while it is read
        if cell is None and (aside := self._runs.failed.get((actor_class, key))) is not None and aside.due is not None:
            due = aside.due
        if not is_active and classes.owner_or_none(actor_class, key) == self._host.node_id:
            self._runs.alarms.expect(actor_class, key, min(due, time.time()) if due <= self._suspect_until else due)

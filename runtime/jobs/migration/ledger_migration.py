"""`LedgerMigration`: finds the rows in which earlier releases have stored a function's jobs, for its ledger.

A task goes through the old queue and the index of runs. Until it has finished, the ledger also looks for each unknown
id among the old rows before it answers. A ledger that finds no trace of old rows when it opens does none of that. It
looks again at each opening, and when the poll meets a due row, so it needs no mark that a rollback could outdate.

**Beside nodes of 0.12**, a row is *away* while one of them may have its actor: until the hand-off of the view is over,
while the key is pinned there, and if the ring gives it to such a node. An away row is not touched, and requests for its
id wait. The pinned jobs count towards the limits. That part stays until 0.14.
"""

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Sequence
from itertools import batched
from typing import TYPE_CHECKING, Any

from ringcast._timing.delays import delays
from ringcast.errors import ConfigError, RingcastError
from ringcast.legacy.job_rows import OldJobRow, is_paused

from ....actors.job_target import KEYED_PREFIX, SCHEDULE
from ....discovery.partitions.ring import key_hash, partition_of
from ....discovery.window import THIS_RELEASE, release_of
from ...durable.access import scan
from ...durable.indexes.entries import index_id
from ...durable.rows.row_names import actor_of_row, row_id, row_prefixes
from ...durable.workflows.history.keys import KEPT
from ...stores import with_removal
from ..ledger.holders import JobHolders
from ..ledger.lifecycle import JobLifecycle
from ..ledger.records import JobRecord, NewJob
from ..ledger.schedule import JobSchedule
from .admission import OldJobAdmission
from .old_queue import OldJobQueue, old_queue_row
from .row_transfer import ROWS_AT_ONCE, RowTransfer

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...durable.access.node_store import NodeStore

POLL_INTERVAL = 0.1
"""Seconds between two looks at the pins and the hand-off, while those keep rows away. They read no store."""

FAILURES_PER_WARNING = 12

DUE_ROWS_MAX = 1024
"""The most rows that are remembered from one poll."""

_INDEX_RANGES = ("!r", "!w", "!b", "!f", "!")
"""The entries of the running, waiting, blocked and failed jobs, and then all that are left."""

_QUEUED_RANGE = "!q", "!r"

_FOREVER = 1e12
"""A Unix time after all due times."""

_IS_ROW = "["
"""Begins the name of a row, which a request may have among its ids."""


async def has_old_rows(store: NodeStore, function: str) -> bool:
    """Return whether the function with this stored name has rows to migrate, as far as two reads can tell."""
    indexed = store.index_store_if_any()
    if indexed is None:
        return bool(await store.items(old_queue_row(function), "", 1))
    with store.failures:
        rows = await indexed.read_rows([old_queue_row(function), row_id(function, SCHEDULE)], KEPT)
    return any(row.payload is not None for row in rows) or bool(await store.items(index_id(function), "", 1))


class LedgerMigration:
    """One ledger's search for old rows.

    Attributes:
        is_beside_old_nodes: Whether a member of the view runs the release before.
        pinned: The keys that such nodes have pinned, each with its job's group.
        lacks_front: Whether the first jobs of the old queue have yet to move. Nothing starts or is sent before them.
        next_look: If requests wait for rows that are away, the Unix time of the ledger's next step.
    """

    def __init__(
        self,
        host: Host,
        store: NodeStore,
        parts: tuple[JobLifecycle, JobHolders, JobSchedule],
        write: Callable[[], Awaitable[None]],
        request: Callable[[Sequence[str], Callable[[], Awaitable[None]]], Awaitable[None]],
        wake: Callable[[], None],
    ) -> None:
        """The callables save the ledger's changes, make a request to it, and have it take a step."""
        self.is_beside_old_nodes = False
        self.pinned: dict[Any, str] = {}
        self.next_look = math.inf
        self._host = host
        self._store = store
        self._jobs, self._holders, self._schedule = parts
        self._head = self._jobs.head
        self._name = self._jobs.function.stored_name
        self._request = request
        self._wake = wake
        self._indexed = store.index_store_if_any()
        self._admission = OldJobAdmission(*parts)
        self._transfer = RowTransfer(host, store, self._jobs, self._admission, write)
        self._queue = OldJobQueue(host, store, self._name)
        self._schedule_row = row_id(self._name, SCHEDULE)

        self._task: asyncio.Task[None] | None = None
        self._must_search = False
        self._searched_view: object = None
        self._is_complete = True
        """Whether no job is left in an old row."""
        self._is_waiting = False
        """Whether the task waits for another node."""
        self._has_queue = False
        """Whether the old queue may still be stored."""
        self.lacks_front = False
        self._has_met_due_row = False
        self._has_walked = False
        """Whether a search has gone through all rows of the function's name, which costs a walk through the store."""
        self._due_rows: dict[str, None] = {}
        """The rows that the next step is to take, although nobody has asked for them."""
        self._needs_pause = False

    # ---- for the ledger ----

    async def load(self) -> None:
        """Begin the search if there may be anything to find."""
        head = self._head
        if self._indexed is None and not head.stamp:
            self._keep_looking_up()
        is_unfinished = bool(head.old_rows) or self._host.wall_clock.now() < head.old_ids_until
        self._note_members()
        was_beside_old_nodes = self.is_beside_old_nodes  # One may write a row during the reads, and leave.
        has_rows = is_unfinished or await has_old_rows(self._store, self._name)
        if has_rows:
            self.lacks_front = True
            self._admission.rows_with_slot = {run.row for run in await self._queue.items.holders()}
        self._note_members()
        if has_rows or was_beside_old_nodes or self.is_beside_old_nodes:
            self._begin()

    @property
    def is_active(self) -> bool:
        """Whether the ledger's steps must call `bring`."""
        return self._task is not None or self._jobs.now < self._head.old_ids_until

    @property
    def is_busy(self) -> bool:
        """Whether rows are moving."""
        return self._task is not None and not self._is_waiting

    @property
    def awaits_schedule(self) -> bool:
        """Whether an old row may still have the schedule."""
        return self._schedule_row in self._due_rows

    @property
    def holds_schedule(self) -> bool:
        """Whether no scheduled job may be enqueued now, because an old node may do that, or have the previous one."""
        return not self._is_complete and (self.awaits_schedule or not self._is_handed_over)

    def view_changed(self) -> None:
        """Search again if old nodes own keys again, or if the old queue may have come to a node that can delete it."""
        self._note_members()
        if self.is_beside_old_nodes and not self._has_all_keys:
            self._begin()
        elif self._has_queue:
            self._search_soon()

    def expect(self, row: str) -> None:
        """Take the news that the old queue, or the row of a job, is due."""
        if row == self._queue.row:
            self._has_queue = self._needs_pause = True
            if self._task is None:
                self._search_soon()
            return
        # A search that is under way comes to it in its turn, and so keeps the order.
        if not (self.is_busy and self._indexed) and len(self._due_rows) < DUE_ROWS_MAX and not self._is_away(row):
            self._due_rows[row] = None
            self._wake()
        if self._is_complete:
            self._has_met_due_row = True
            self._has_walked = False
            self._begin()

    def close(self) -> None:
        """Leave the rest to the ledger's next owner."""
        if self._task is not None:
            self._task.cancel()

    async def bring(self, ids: Collection[str]) -> set[str]:
        """Before a step, move the rows of some ids into the ledger. Return the unknown ids whose rows are away."""
        head = self._head
        if self._needs_pause:
            await self._follow_pause()
        await self._follow_pins()
        await self._take_due_rows()

        rows = {id: id for id in ids if id.startswith(_IS_ROW)}
        if not self._is_complete or self._jobs.now < head.old_ids_until:
            job_ids = [id for id in (*ids, head.scheduled_job) if id is not None and id not in rows]
            items = self._jobs.items
            await items.load(job_ids)
            rows |= {id: self._row_of(id) for id in job_ids if items.get(id) is None or id.startswith(KEYED_PREFIX)}
        away = {id for id, row in rows.items() if self._is_away(row)}
        await self._take(await self._existing([row for id, row in rows.items() if id not in away]))

        # A noted row that is away may have a job that an interrupted downgrade has left in the ledger too.
        is_unknown = not self._is_complete and not self._is_handed_over
        must_wait = is_unknown or self.lacks_front or bool(head.old_rows)
        self._holders.set_old_jobs(Counter(self.pinned.values()), is_unknown=must_wait)
        away = {id for id in away if self._jobs.items.get(id) is None}
        self.next_look = self._jobs.now + POLL_INTERVAL if away.intersection(ids) or is_unknown else math.inf
        return away

    # ---- nodes of the release before; until 0.14 ----

    def _note_members(self) -> None:
        self.is_beside_old_nodes = any(map(self._is_old, self._host.members))

    def _is_old(self, node: str) -> bool:
        member = self._host.members.get(node)
        return member is not None and release_of(member) < THIS_RELEASE

    @property
    def _has_all_keys(self) -> bool:
        return self._host.classes.has_ledger(self._jobs.function.actor_class)

    @property
    def _is_handed_over(self) -> bool:
        """Whether the old nodes have no actor of the function but those that the ring or a pin gives them."""
        if not self.is_beside_old_nodes:
            return True
        share = self._host.ownership.shares.get(self._jobs.function.actor_class.group or "")
        view = self._host.view
        return share is not None and view is not None and share.handed_over_in == view.number

    def _pinned_keys(self) -> list[Any]:
        if not self.is_beside_old_nodes:
            return []
        return [
            key
            for (name, key), holders in self._host.classes.pins.holders.items()
            if name.partition("@")[0] == self._name and any(self._is_old(node) for node, _ in holders)
        ]

    def _is_away(self, row: str) -> bool:
        if not self.is_beside_old_nodes or self._is_complete:
            return False
        _, key = actor_of_row(row) or ("", row)
        actor_class = self._jobs.function.actor_class
        classes = self._host.classes
        owners = classes.owners(actor_class)
        nodes = [node for node, _ in classes.pins.holders.get((actor_class.name, key), ())]
        nodes += [owners[partition_of(key_hash(actor_class.name, key))]] if owners else []
        return not self._is_handed_over or key in self.pinned or any(map(self._is_old, nodes))

    async def _follow_pins(self) -> None:
        """Count the jobs that run on old nodes, and take the rows of those that have been let go."""
        before = self.pinned
        self.pinned = {key: before.get(key) or await self._group_of(key) for key in self._pinned_keys()}
        self._due_rows |= dict.fromkeys(row_id(self._name, key) for key in before if key not in self.pinned)

    async def _group_of(self, key: object) -> str:
        function = self._jobs.function
        job = JobRecord("", 0.0, None)
        if function.per_group is not None and self._indexed is not None:
            for row in await self._indexed.read_rows([row_id(self._name, key)], KEPT):
                items = {key: value async for page in scan.items(self._store, row.id, "p") for key, value in page}
                for old in OldJobRow(key, row.payload, items, self._store.codec).jobs:
                    function.describe_new(job, NewJob(old.id, old.call or b""), 0.0)
        return job.group

    # ---- taking rows ----

    def _row_of(self, id: str) -> str:
        return row_id(self._name, id)

    async def _existing(self, rows: Iterable[str]) -> list[str]:
        """Return those of some rows that were ever written."""
        rows = list(dict.fromkeys(rows))
        if self._indexed is None:
            found = await asyncio.gather(*(self._store.items(row, "", 1) for row in rows))
            return [row for row, items in zip(rows, found, strict=True) if items]
        written: set[str] = set()
        for page in batched(rows, ROWS_AT_ONCE * 4, strict=False):
            with self._store.failures:
                written.update(row.id for row in await self._indexed.read_rows(page, KEPT) if row.op_id is not None)
        return [row for row in rows if row in written]

    async def _take_due_rows(self) -> None:
        noted = [row for row in self._head.old_rows if not self._is_away(row)]
        due = [row for row in self._due_rows if not self._is_away(row)]
        await self._take(list(dict.fromkeys([*noted, *(due if self._indexed is None else await self._existing(due))])))
        for row in due:
            del self._due_rows[row]
        if self._schedule_row in due:
            self._schedule.follow_code()

    async def _take(self, rows: list[str]) -> None:
        await self._transfer.take(rows)
        if self._indexed is None and any(row != self._schedule_row for row in rows):
            self._keep_looking_up()

    def _keep_looking_up(self) -> None:
        """Look for unknown ids until the ended jobs have expired, because a store without an index cannot list them."""
        self._head.old_ids_until = self._host.wall_clock.now() + self._jobs.function.keep

    async def _follow_pause(self) -> None:
        """Pause the ledger if the old queue was paused since the last look."""
        head = self._head
        self._needs_pause = False
        if self._indexed is not None:
            with self._store.failures:
                payloads = [row.payload for row in await self._indexed.read_rows([self._queue.row], KEPT)]
        else:
            payloads = [(await self._transfer.claim(self._queue.row)).payload]
        self._has_queue = any(payloads)
        is_paused_now = any(is_paused(payload, self._store.codec) for payload in payloads)
        if is_paused_now != head.has_old_pause:
            head.has_old_pause = is_paused_now
            head.is_paused |= is_paused_now
            head.new_stamps(self._jobs.now)  # So this step saves the head.

    # ---- the search ----

    def _begin(self) -> None:
        self._is_complete = False
        self._needs_pause = True
        self._due_rows[self._schedule_row] = None
        self._search_soon()
        self._wake()

    def _search_soon(self) -> None:
        self._must_search = True
        if self._task is None:
            self._task = self._host.background(self._keep_searching())

    async def _keep_searching(self) -> None:
        host = self._host
        failures = 0
        pauses = delays(0.05, 5.0, host.rng)
        while self._must_search:
            try:
                await self._search()
            except RingcastError as error:
                self._must_search = True
                failures += 1
                if failures % FAILURES_PER_WARNING == 0:
                    what = "the jobs from before the upgrade have not all moved into their ledger yet"
                    host.log.warning(what, job=self._name, error=str(error))
                self._is_waiting = True
                await host.wait_for_view(next(pauses))
                self._is_waiting = False
        self._task = None

    async def _wait_until(self, condition: Callable[[], object]) -> None:
        """Wait for the old nodes, and have the ledger follow each change."""
        self._is_waiting = True
        seen = None
        while not condition():
            if (state := (self._is_handed_over, self._pinned_keys())) != seen:
                seen = state
                self._wake()
            await asyncio.sleep(POLL_INTERVAL)
        self._is_waiting = False

    async def _in_step(self, rows: Iterable[str] = ()) -> None:
        async def nothing() -> None:
            pass

        await self._request(list(rows), nothing)

    def _may_search(self) -> bool:
        if self._is_complete:
            return True
        # Old nodes keep keys of a function that is sent by value. One search for each view gets the other rows.
        is_worthwhile = self._has_all_keys or (self._host.view is not self._searched_view and not self._host.is_leaving)
        return self._is_handed_over and is_worthwhile

    async def _search(self) -> None:
        """Take all rows that are not away. If there were none such, finish."""
        await self._wait_until(self._may_search)
        self._searched_view = self._host.view
        self._must_search = False
        self._needs_pause = True
        had_pins = bool(self._pinned_keys())
        await self._in_step()

        async for runs in self._queue.pages():
            free = [run for run in runs if not self._is_away(run.row)]
            await self._in_step(run.row for run in free)
            if self.lacks_front:
                self.lacks_front = False
                self._wake()
            if free:
                await self._queue.release([run.ticket for run in free])
            self._must_search |= len(free) < len(runs)
        async for rows, entries in self._other_rows(is_last=not had_pins):
            free_rows = [row for row in rows if not self._is_away(row)]
            if free_rows:
                await self._in_step(free_rows)
            await self._remove_stale([entry for entry in entries if entry[2].decode() in free_rows])
            self._must_search |= len(free_rows) < len(rows)

        if had_pins or self._must_search or self._due_rows or not self._has_all_keys:
            self._must_search = True
            await asyncio.sleep(POLL_INTERVAL)
            await self._wait_until(lambda: not self._pinned_keys())
            return
        self._is_complete = True
        self._has_walked = True
        if self._has_queue:
            self._needs_pause = True
            await self._in_step()
            self._needs_pause = await self._queue.remove()
        await self._in_step()

    async def _other_rows(self, *, is_last: bool) -> AsyncIterator[tuple[list[str], list[tuple[str, str, bytes]]]]:
        """Yield pages of the rows that the queue does not name, with the index entries that have led to them."""
        store = self._store
        prefixes = tuple(row_prefixes(self._name))
        if self._indexed is None:
            async for due in scan.due_rows(store.item_store(), _FOREVER, None, ROWS_AT_ONCE):
                yield [row for _, row in due if row.startswith(prefixes)], []
            return
        index = index_id(self._name)
        has_found = self._has_queue or self._has_met_due_row
        low, high = _QUEUED_RANGE
        while queued := await self._indexed.entries(index, low, high, ROWS_AT_ONCE, reverse=True):  # the oldest first
            has_found = True
            high = queued[-1][0]
            yield [row for _, row, *_ in queued], []
        for prefix in _INDEX_RANGES:
            async for page in scan.items(store, index, prefix, ROWS_AT_ONCE):
                has_found |= bool(page)
                yield [row.decode() for _, row in page], [(index, key, row) for key, row in page]
        if has_found and is_last and not self._has_walked:  # Rows with only messages or receipts are in no index.
            for prefix in prefixes:
                async for heads in scan.heads(self._indexed, prefix):
                    for some in batched(heads, ROWS_AT_ONCE, strict=False):
                        yield [row for row, *_ in some], []

    async def _remove_stale(self, entries: list[tuple[str, str, bytes]]) -> None:
        """Remove index entries whose rows have moved. Earlier releases have left some that their rows do not know."""
        if entries:
            with contextlib.suppress(ConfigError), self._store.failures:
                await with_removal(self._store.item_store()).remove_items(entries)

"""The counts of the queues that a node owns, whether or not their owners are active.

An owner stores its queue's `Counts` with each change. Once the queue has items, its name is also listed in the
*directory*, a stored dict. After each new view, a node reads the counts of the listed queues that it owns. It claims no
row for that, so it disturbs no owner, not even one of a cluster that it has yet to find.
"""

import asyncio
import contextlib
import itertools
from typing import Any, NamedTuple

from ringcast._timing.delays import delays
from ringcast.errors import ConfigError, RingcastError, StoreError

from ...durable.rows.row_names import row_id
from ..catalog import SERVICES, built_in_class, load
from ..shared import Shared
from .ledger import decode

COUNTS_KEY = "c"
"""The key of the record that holds a queue's counts. An empty queue has none."""

READ_DELAY = 1.0
"""Seconds between a new view and the reading of the counts, so that several views in a row cause one reading."""

_READ_DELAY_MAX = 600.0
"""The longest pause after a failure to read the counts, in seconds."""

_WRITE_DELAY, _WRITE_DELAY_MAX = 0.1, 60.0
"""The first and the longest pause after a failure to write the directory, in seconds."""

_LISTED = b"-"
"""The value of every name in the directory, of which only the keys matter."""

_QUEUE_CLASS = "ringcast:Queue"
_DICT_CLASS = "ringcast:Dict"
_PAGE_SIZE = 256


class Counts(NamedTuple):
    """The numbers of a queue's items that are waiting, held by consumers, and dead-lettered."""

    waiting: int = 0
    taken: int = 0
    failed: int = 0

    @classmethod
    def from_record(cls, record: bytes | None) -> Counts:
        """Decode a queue's stored counts. An empty queue has no such record, so None gives zeros."""
        return cls() if record is None else cls(*decode(record))

    @property
    def has_items(self) -> bool:
        """Whether the queue has any item, whether waiting, held or dead-lettered."""
        return any(self)


class _QueueId(NamedTuple):
    """Identifies a queue. A durable queue and one in memory may have the same name."""

    name: str
    is_durable: bool


class Inventory:
    """The counts of the queues that one node owns, for its reports."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._host = shared.host
        self._counts: dict[_QueueId, Counts] = {}
        self._refresh_task: asyncio.Task[None] | None = None
        """Reads the stored counts after a view change. None once that has succeeded."""
        self._updated_during_refresh: set[str] = set()
        """The durable queues whose owners have reported counts since that reading began."""
        self._directory_changes: dict[str, bool] = {}
        """The names that are yet to be added to the directory (True), or removed from it (False)."""
        self._write_task: asyncio.Task[None] | None = None

    @property
    def _directory_key(self) -> tuple[str, int]:
        """The key of the actor that stores the names of the cluster's queues: a dict's name, and its first part."""
        return f"ringcast:queues of {self._shared.cluster}{self._shared.store.project_scope}", 0

    @property
    def _directory_row(self) -> str:
        return row_id(_DICT_CLASS, self._directory_key)

    # ---- counts ----------------------------------------------------------------------------------

    def report(self) -> list[dict[str, Any]]:
        """Return ``name``, ``durable``, ``waiting``, ``taken`` and ``failed`` of each queue, from memory."""
        return [
            {"name": queue.name, "durable": queue.is_durable, **counts._asdict()}
            for queue, counts in self._counts.items()
        ]

    async def fresh_report(self) -> list[dict[str, Any]]:
        """Return each queue's name and counts. Just after a view change, first read those of queues that moved here."""
        if self._refresh_task is not None:
            with contextlib.suppress(ConfigError):  # a custom store may not support queues
                await self._refresh()
        return self.report()

    def set_counts(self, name: str, counts: Counts | None, *, is_durable: bool) -> None:
        """Record the counts that a queue's active owner reports. None removes the queue from the reports."""
        queue = _QueueId(name, is_durable)
        if counts is None:
            self._counts.pop(queue, None)
        else:
            self._counts[queue] = counts
        if is_durable and self._refresh_task is not None:
            self._updated_during_refresh.add(name)  # so that a read in progress does not restore older counts

    def view_changed(self) -> None:
        """Forget the durable queues that have moved away, and schedule a read of those that this node owns now."""
        for queue in list(self._counts):
            if queue.is_durable and not self._owns(queue.name):
                del self._counts[queue]
        if self._refresh_task is not None:
            self._refresh_task.cancel()
        self._refresh_task = self._host.background(self._refresh_soon())

    def _owns(self, name: str) -> bool:
        """Return whether the current view places a durable queue's owner on this node, which then reports the queue."""
        classes = self._host.classes
        owner_node = classes.owner_or_none(classes.named(_QUEUE_CLASS), name)
        return owner_node == self._host.node_id

    async def _refresh_soon(self) -> None:
        """Read the stored counts after a delay in which the view can settle, and retry while the store fails."""
        for delay in delays(READ_DELAY, _READ_DELAY_MAX):
            await asyncio.sleep(delay)
            try:
                await self._refresh()
            except ConfigError:
                pass  # A custom store may not support queues, and then has none to report.
            except StoreError:
                continue
            self._refresh_task = None
            return

    async def _refresh(self) -> None:
        """Go through the stored directory of queue names, and read the counts of the queues that this node owns."""
        self._updated_during_refresh.clear()
        store = self._shared.store.item_store()
        after = None
        while page := await store.items(self._directory_row, after, _PAGE_SIZE):
            # The cluster has queues, so start the service that reports them, even if this node uses none.
            self._shared.service(load(SERVICES["queues"]))
            after, _ = page[-1]
            for name, _ in page:
                if not self._owns(name):
                    continue
                found = await store.find_items(row_id(_QUEUE_CLASS, name), [COUNTS_KEY])
                if name in self._updated_during_refresh:  # What its owner has reported meanwhile may be newer.
                    continue
                queue = _QueueId(name, is_durable=True)
                if found or queue in self._counts:  # An empty queue is not added to the reports.
                    self._counts[queue] = Counts.from_record(found.get(COUNTS_KEY))

    # ---- the directory ---------------------------------------------------------------------------

    def update_directory(self, name: str, *, is_listed: bool) -> None:
        """Add a durable queue to the stored directory of queue names, or remove it, in the background.

        Reports find a queue through that directory while its owner is inactive.
        """
        self._directory_changes[name] = is_listed
        if self._write_task is None or self._write_task.done():
            self._write_task = self._host.background(self._write_directory())

    async def _write_directory(self) -> None:
        """Write the pending changes to the stored directory of queue names, in batches, retrying on errors."""
        directory = self._shared.ref(built_in_class(_DICT_CLASS), self._directory_key)
        retry_delays = delays(_WRITE_DELAY, _WRITE_DELAY_MAX)
        while self._directory_changes:
            batch = dict(itertools.islice(self._directory_changes.items(), _PAGE_SIZE))
            try:
                writes = await self._necessary_writes(batch)
                if writes:
                    await directory.set_many(writes, None)
            except RingcastError:
                await asyncio.sleep(next(retry_delays))
                continue
            for name, is_listed in batch.items():
                if self._directory_changes[name] == is_listed:  # Otherwise it was reversed during the write.
                    del self._directory_changes[name]

    async def _necessary_writes(self, changes: dict[str, bool]) -> dict[str, bytes | None]:
        """Return the writes that list or unlist queues in the stored directory, without redundant ones.

        Every activation of an owner asks for its queue to be listed, although it usually is already.
        """
        store = self._shared.store.item_store()
        listed = await store.find_items(self._directory_row, list(changes))
        writes: dict[str, bytes | None] = {}
        for name, should_be_listed in changes.items():
            if should_be_listed and name not in listed:
                writes[name] = _LISTED
            elif not should_be_listed and name in listed:
                writes[name] = None
        return writes

    async def flush(self, seconds: float) -> None:
        """Before the node leaves, wait up to `seconds` for the names of new queues to be stored for reports."""
        if self._write_task is not None and not self._write_task.done():
            await asyncio.wait([self._write_task], timeout=seconds)

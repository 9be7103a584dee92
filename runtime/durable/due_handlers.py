"""Finds out for which handlers idle actors are due, without activating them.

The store's index has only a row's due time. Backpressure needs the handler too, to let one go ahead of another's
backlog. The answer only orders the activations, so it may be outdated, or missing for a row that is hard to read.
"""

import asyncio
import math
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, ConfigError, StoreError

from .reminders.reminders import KEEP_RUNNING, SUBSCRIPTION
from .rows.reminder_table import Reminder
from .rows.row_format import pages_of, split_head
from .rows.row_items import PAGE_BYTES, RUNS, Extent, RowItems
from .workflows.history.format import RunDecoder

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass
    from ..stores.interfaces import Row
    from .access.node_store import NodeStore

RUN_ITEMS_READ = 64
"""The most items that are read of one actor's runs, whose histories may be very long."""

CONCURRENT_READS = 4
"""The rows that are examined at once. Turns need the store's connections and the event loop too."""


async def due_handlers(store: NodeStore, actor_class: HostedClass, keys: list[Any]) -> dict[Any, str]:
    """Return the name of the handler that is due first, for those of some actors for which the store can tell."""
    key_of_row = {store.row_of(actor_class.actor, key): key for key in keys}
    handlers: dict[Any, str] = {}
    try:
        index_store = await store.index_store_for(actor_class.actor)
        rows = await index_store.read_rows(list(key_of_row), "")
    except ConfigError, StoreError:  # A custom store need not be able to read a row without a claim.
        return handlers

    async def examine(some_rows: list[Row]) -> None:
        for row in some_rows:
            try:
                work = await _planned_work(store, row)
            except CodecError, StoreError, TypeError, ValueError:
                continue  # The activation reports what is wrong with the row.
            if work:
                _, handlers[key_of_row[row.id]] = min(work)

    await asyncio.gather(*(examine(rows[first::CONCURRENT_READS]) for first in range(CONCURRENT_READS)))
    return handlers


async def _planned_work(store: NodeStore, row: Row) -> list[tuple[float, str]]:
    """Return the Unix time and the handler of a row's reminders, unless they are in pages, and of its first runs."""
    payload, head = split_head(row.payload)
    work: list[tuple[float, str]] = []
    if payload is not None and pages_of(payload) is None:
        # With `spare`, a state that needs a migration is no error.
        _, _, stored = store.codec.unpack_stored(payload, spare=lambda parts: parts)
        for reminder in map(Reminder.from_parts, stored):
            if reminder.method not in (KEEP_RUNNING, SUBSCRIPTION):  # These are always due, and name no handler.
                work.append((reminder.due, reminder.method))
    if head is not None:
        runs = RowItems(store, row.id, head).committed.get(RUNS)
        if runs is not None:
            work += await _planned_runs(store, row.id, runs)
    return work


async def _planned_runs(store: NodeStore, row: str, runs: Extent) -> list[tuple[float, str]]:
    decoder = RunDecoder(runs.prefix)
    limit = min(RUN_ITEMS_READ, 1 + PAGE_BYTES // runs.largest)
    for key, value in await store.items(row, runs.prefix, limit):
        if key.startswith(runs.prefix):
            decoder.add(key, value)
    work: list[tuple[float, str]] = []
    for run in decoder.runs():
        waits = [record.due for record in run.records.values() if record.is_open and record.due is not None]
        was_interrupted = not (run.header.is_suspended or run.header.error or run.metadata.is_queued)
        work.append((min(waits, default=0.0 if was_interrupted else math.inf), run.header.method))
    return work

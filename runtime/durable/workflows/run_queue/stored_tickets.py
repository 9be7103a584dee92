"""Reads from the store what has become of a ticket. That activates no actor, and no stale activation can answer."""

import enum
from typing import TYPE_CHECKING

from ..history.format import (
    METADATA_RECORD,
    decode_header,
    decode_metadata,
    decode_record,
    extras_in,
    extras_key,
    lasting_record_key,
)
from ..history.keys import IndexEntry
from ..history.records import SlotState
from ..history.status import RunStatus

if TYPE_CHECKING:
    from ...access.node_store import NodeStore
    from .rules import QueuedRun


class TicketStatus(enum.Enum):
    """What the row of a run says about one of its tickets."""

    GONE = "gone"
    """The run has ended, has failed, was erased, or has given the ticket up. This is final."""
    QUEUED = "queued"
    STARTED = "started"
    BLOCKED = "blocked"


async def read_ticket(store: NodeStore, run: QueuedRun) -> TicketStatus:
    """Return the status of an entry's ticket. Raise `StoreError` if the store fails."""
    metadata_key = lasting_record_key(run.header_key, METADATA_RECORD)
    keys = [run.header_key, extras_key(run.header_key), metadata_key]
    found = await store.find_items(run.row, keys)
    if len(found) < len(keys):
        return TicketStatus.GONE
    stored_header, stored_extras, stored_metadata = (found[key] for key in keys)
    try:
        header = decode_header(stored_header)
        extras = extras_in(decode_record(stored_extras))
        entry = IndexEntry.read(decode_metadata(decode_record(stored_metadata).outcome).entry)
    except ValueError:
        return TicketStatus.BLOCKED  # It is damaged, and waits for an operator.
    if extras.ticket != run.ticket or header.error is not None:
        return TicketStatus.GONE
    if entry is not None and entry.status == RunStatus.BLOCKED:
        return TicketStatus.BLOCKED
    return TicketStatus.STARTED if extras.slot == SlotState.HELD else TicketStatus.QUEUED

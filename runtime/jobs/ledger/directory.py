"""The *directory* lists the ledgers of each cluster, so that reports find those whose function no member hosts.

It is an index with an entry for each ledger. A search among the rows would read a whole table of PostgreSQL.
"""

from typing import TYPE_CHECKING

from ...durable.access import scan
from ...durable.indexes.entries import index_id
from ...durable.rows.ledger_rows import LEDGER_CLASS, function_of_row
from ...durable.workflows.history.keys import digest

if TYPE_CHECKING:
    from ...durable.access.node_store import NodeStore

DIRECTORY = index_id(LEDGER_CLASS)


async def missing_entry(store: NodeStore, cluster: str, function: str) -> str | None:
    """Return the key of a ledger's entry, unless that is stored, or the store keeps no indexes."""
    if store.index_store_if_any() is None:
        return None
    key = digest(cluster, 16) + digest(function, 32)
    return None if await store.find_items(DIRECTORY, [key]) else key


async def listed_functions(store: NodeStore, cluster: str) -> list[str]:
    """Return the stored names of the functions that have had a ledger in a cluster."""
    rows = [row.decode() async for page in scan.items(store, DIRECTORY, digest(cluster, 16)) for _, row in page]
    return sorted(filter(None, map(function_of_row, rows)))

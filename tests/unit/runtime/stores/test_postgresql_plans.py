"""A connection keeps its plans. Those that it has made for nearly empty tables must also suit large ones."""

from __future__ import annotations

import json
from typing import Any

import asyncpg

from ringcast.runtime.stores.postgresql import statements
from ringcast.runtime.stores.postgresql.server import SESSION
from ringcast.stores import store_at, with_removal
from tests.servers import Server
from tests.unit.runtime.stores.conftest import empty

ARGUMENTS = {
    "VERSIONS": "'{999}'",
    "ALL_REPLIES": "'{999}', '{k}'",
    "FOUND_REPLIES": "'{999}', '{k}'",
    "DUE": "1e9, 0, '', 2",
    "PAGES": "'{999}', '{a}', '{2}'",
    "FIND_ITEMS": "'{0}', '{999}', '{k}'",
    "SMALL_RANGES": "'{999}', '{a}', '{z}'",
    "READ_ROWS": "'{999}', 'k'",
    "LEFTOVERS": "'', 2",
}

FILL = """
    INSERT INTO ringcast_state SELECT n, 1, '', 1, '', NULL, 1, NULL, n FROM generate_series({0}, {1}) AS n;
    INSERT INTO ringcast_item SELECT n, 'k', '' FROM generate_series({0}, {1}) AS n;
    INSERT INTO ringcast_reply SELECT n, 'k', 1, '', n FROM generate_series({0}, {1}) AS n;
"""


def most_rows_read(plan: dict[str, Any]) -> float:
    """Return the most rows that any step of an executed plan has looked at."""
    own: float = plan["Actual Rows"] + plan.get("Rows Removed by Filter", 0)
    return max([own, *map(most_rows_read, plan.get("Plans", []))])


async def test_no_lookup_scans_a_table_that_has_grown(postgresql: Server) -> None:
    await empty(postgresql.address)
    store = store_at(postgresql.address)
    await store.open()
    await with_removal(store).leftovers(None)  # This creates the table of items.
    await store.close()

    driver: Any = asyncpg
    connection = await driver.connect(postgresql.address, server_settings=SESSION)
    try:
        await connection.execute(FILL.format(1, 8) + "ANALYZE ringcast_state, ringcast_item, ringcast_reply")
        for name, arguments in ARGUMENTS.items():
            await connection.execute(f"PREPARE {name} AS {getattr(statements, name)}; EXECUTE {name}({arguments})")
        await connection.execute(FILL.format(9, 2000))
        for name, arguments in ARGUMENTS.items():
            explained = await connection.fetchval(f"EXPLAIN (ANALYZE, FORMAT JSON) EXECUTE {name}({arguments})")
            assert most_rows_read(json.loads(explained)[0]["Plan"]) < 10, name
    finally:
        await connection.close()

"""Create the PostgreSQL store's tables, and check the server's durability settings.

The first node creates the tables if its role may. If they already exist, the role only needs privileges on their rows.
They are found through the ``search_path`` of the role or the address. The table of items is created when items are
first used, so a role that may not create it can do everything else.

References:
    PostgreSQL documentation, "Reliability"; "Synchronous Replication"; "Schemas", on the right to create in `public`.
"""

from __future__ import annotations

import contextlib
import uuid
from typing import Any, cast

import asyncpg

from ringcast.errors import NOT_SENT, StoreError

__all__ = ["DURABLY", "TABLES", "durability_warnings", "prepare", "prepare_items"]

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

DURABLY = "set_config('synchronous_commit', 'on', true)"
"""SQL expression that makes its transaction wait for the disk and for any synchronous standby.

Each write includes it, because a pooler would drop a session setting.
"""

TABLES = """
CREATE TABLE IF NOT EXISTS ringcast_state (
    id TEXT PRIMARY KEY, ver BIGINT NOT NULL, lineage TEXT NOT NULL, view BIGINT NOT NULL, owner TEXT NOT NULL,
    op_id BYTEA, schema INTEGER NOT NULL DEFAULT 0, payload BYTEA, due DOUBLE PRECISION);
CREATE INDEX IF NOT EXISTS ringcast_due ON ringcast_state (due, id) WHERE due IS NOT NULL;
CREATE TABLE IF NOT EXISTS ringcast_reply (
    id TEXT NOT NULL, key TEXT NOT NULL, ver BIGINT NOT NULL, reply BYTEA NOT NULL, expires DOUBLE PRECISION NOT NULL,
    PRIMARY KEY (id, key));
CREATE INDEX IF NOT EXISTS ringcast_reply_age ON ringcast_reply (id, ver);
CREATE INDEX IF NOT EXISTS ringcast_reply_expires ON ringcast_reply (expires);
CREATE TABLE IF NOT EXISTS ringcast_store (one INTEGER PRIMARY KEY CHECK (one = 1), id TEXT NOT NULL);
"""
_ITEMS = """CREATE TABLE IF NOT EXISTS {table} (
    id TEXT COLLATE "C" NOT NULL, key TEXT COLLATE "C" NOT NULL, value BYTEA NOT NULL, PRIMARY KEY (id, key));
"""
_ITEMS_NAME = """SELECT relnamespace::regnamespace::text || '.ringcast_item' FROM pg_class
    WHERE oid = 'ringcast_state'::regclass"""
_MAY_USE_ITEMS = """SELECT bool_and(has_table_privilege(to_regclass($1), need))
    FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS need"""
"""NULL if the table is missing."""
_NAMES = "ringcast_state, ringcast_reply, ringcast_store"
_ARE_THERE = """SELECT bool_and(to_regclass(name) IS NOT NULL)
    FROM unnest(ARRAY['ringcast_state', 'ringcast_reply', 'ringcast_store']) AS name"""
_MISSING_RIGHTS = """SELECT string_agg(needed.need || ' ON ' || needed.name, ', ')
    FROM (VALUES ('ringcast_state', 'SELECT'), ('ringcast_state', 'INSERT'), ('ringcast_state', 'UPDATE'),
        ('ringcast_reply', 'SELECT'), ('ringcast_reply', 'INSERT'), ('ringcast_reply', 'UPDATE'),
        ('ringcast_reply', 'DELETE'), ('ringcast_store', 'SELECT')) AS needed (name, need)
    WHERE NOT has_table_privilege(to_regclass(needed.name), needed.need)"""
_DURABILITY = """SELECT current_setting('fsync', true) AS fsync, current_setting('full_page_writes', true) AS pages,
    coalesce(current_setting('synchronous_standby_names', true), '') AS standbys,
    (SELECT count(*) FROM pg_stat_replication AS one WHERE one.state IS DISTINCT FROM 'backup' AND NOT EXISTS (
        SELECT FROM pg_replication_slots AS slot WHERE slot.active_pid = one.pid AND slot.slot_type = 'logical'
    )) AS attached,
    (SELECT string_agg(relname::text, ', ') FROM pg_class WHERE relpersistence <> 'p' AND oid IN (
        to_regclass('ringcast_state'), to_regclass('ringcast_reply'), to_regclass('ringcast_store'),
        to_regclass('ringcast_item'))) AS unlogged"""


async def prepare(connection: Any, store: str) -> tuple[str, bool]:
    """Create missing tables, check the role's privileges, and return the store's id and whether it is new.

    Args:
        connection: A connection to the database.
        store: The store's name, for errors.

    Raises:
        StoreError: If the role lacks a privilege. The message contains the SQL for an administrator to run.
        PostgresError: For any other server error.
    """
    if not await connection.fetchval(_ARE_THERE):
        await _make(connection, store)
    if missing := await connection.fetchval(_MISSING_RIGHTS):
        role = await connection.fetchval("SELECT quote_ident(current_user)")
        raise StoreError(
            f"{store}: the role {role} may not {missing}. Let the owner of the tables run:\n"
            f"GRANT SELECT, INSERT, UPDATE, DELETE ON {_NAMES} TO {role};",
            certainty=NOT_SENT,
        )
    found: str | None = await connection.fetchval("SELECT id FROM ringcast_store")
    return found or await _name(connection), found is None


async def prepare_items(connection: Any) -> str:
    """Create the table of items beside the others if it is missing. Return why it is unusable, or an empty string."""
    table = await connection.fetchval(_ITEMS_NAME)
    create = _ITEMS.format(table=table)
    if await connection.fetchval(_MAY_USE_ITEMS, table) is None:
        with contextlib.suppress(_asyncpg.InsufficientPrivilegeError):
            await _create(connection, create)
    if await connection.fetchval(_MAY_USE_ITEMS, table):
        return ""
    role = await connection.fetchval("SELECT quote_ident(current_user)")
    return (
        f"queues, dicts and kept topics need the table {table}, which the role {role} may not create or use. Let an "
        f"administrator run:\n{create}GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role};"
    )


async def _create(connection: Any, statements: str) -> None:
    async with connection.transaction(isolation="read_committed"):
        await connection.execute("SELECT pg_advisory_xact_lock(7214063)")  # concurrent CREATEs would conflict
        await connection.execute(statements)


async def _make(connection: Any, store: str) -> None:
    try:
        await _create(connection, TABLES)
    except (_asyncpg.InsufficientPrivilegeError, _asyncpg.InvalidSchemaNameError) as error:
        role = await connection.fetchval("SELECT quote_ident(current_user)")
        raise StoreError(
            f"{store}: its tables are not there, and the role {role} cannot make them: {error}. Let an administrator "
            f"run this in the database, in a schema of the role's search_path:\n{TABLES}"
            f"GRANT SELECT, INSERT, UPDATE, DELETE ON {_NAMES} TO {role};",
            certainty=NOT_SENT,
        ) from None


async def _name(connection: Any) -> str:
    """Return the store's id, assigning one unless another node already has."""
    async with connection.transaction(isolation="read_committed"):
        await connection.execute(f"SELECT {DURABLY}")
        await connection.execute("INSERT INTO ringcast_store VALUES (1, $1) ON CONFLICT DO NOTHING", uuid.uuid4().hex)
        return cast("str", await connection.fetchval("SELECT id FROM ringcast_store"))


async def durability_warnings(connection: Any) -> list[str]:
    """Return a warning for each server setting that can lose acknowledged writes or block commits."""
    try:
        row = await connection.fetchrow(_DURABILITY)
    except _asyncpg.PostgresError:  # the role may not read these, or the server is only PostgreSQL-compatible
        return []
    found: list[str] = []
    if row["fsync"] == "off":
        found.append("fsync is off: a crash of the server's machine may lose acknowledged state. Set fsync = on")
    if row["pages"] == "off":
        found.append(
            "full_page_writes is off: a crash of the server's machine may damage state, unless its file system writes "
            "whole pages. Set full_page_writes = on"
        )
    if row["unlogged"]:
        found.append(
            f"{row['unlogged']} is UNLOGGED: a crash of the server empties it, and no standby has it. "
            "Run ALTER TABLE … SET LOGGED"
        )
    if row["attached"] and not row["standbys"]:
        found.append(
            "synchronous_standby_names is empty, and the server has a standby: a fail-over to it may lose acknowledged "
            "state. Name it there"
        )
    if row["standbys"] and not row["attached"]:
        found.append(
            "synchronous_standby_names names a standby, and none is connected: no save is acknowledged until one is"
        )
    return found

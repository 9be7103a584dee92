"""Create the PostgreSQL store's tables, and check the server's settings.

The first node creates the tables if its role may. If they already exist, the role only needs privileges on their rows.
`schemas` decides where they are. The table of items is created when items are first used, so a role that may not create
it can do everything else. It gets the grants of the other tables.

References:
    PostgreSQL documentation, "Reliability"; "Synchronous Replication"; "Schemas", on the right to create in `public`.
"""

import contextlib
import uuid
from typing import Any, cast

import asyncpg

from ringcast.errors import NOT_SENT, StoreError
from ringcast.legacy.postgresql_stand_ins import drop_stand_ins
from ringcast.logger import get_logger

from .access import VISITORS, keep_private, open_to_visitors, row_security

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
_GRANTS = f"""SELECT coalesce(string_agg(format('GRANT %s ON %s TO %I;', needs, $1::text, rolname) || chr(10), ''), '')
    FROM (SELECT rolname, string_agg(DISTINCT privilege_type, ', ') AS needs
        FROM pg_class, aclexplode(relacl) AS acl JOIN pg_roles ON pg_roles.oid = acl.grantee
        WHERE pg_class.oid = 'ringcast_reply'::regclass AND rolname NOT IN ({VISITORS})
        AND privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE')
        AND has_table_privilege(pg_roles.oid, 'ringcast_state'::regclass,
            CASE privilege_type WHEN 'SELECT' THEN 'SELECT' ELSE 'UPDATE' END)
        GROUP BY rolname) AS granted"""
"""Gives the statements that let the roles of other nodes and of backups use a table as they use the other tables."""
_NAMES = "ringcast_state, ringcast_reply, ringcast_store"
_ARE_THERE = """SELECT count(*) = 3 FROM pg_class WHERE relkind <> 'v'
    AND oid IN (to_regclass('ringcast_state'), to_regclass('ringcast_reply'), to_regclass('ringcast_store'))"""
_ROLE_WITHOUT_USAGE = "SELECT quote_ident(current_user) WHERE NOT has_schema_privilege(to_regnamespace($1), 'USAGE')"
_LOCK = "SELECT pg_advisory_xact_lock(7214063)"
"""Concurrent CREATE statements would conflict."""
_MISSING_RIGHTS = """SELECT string_agg(needed.need || ' ON ' || needed.name, ', ')
    FROM (VALUES ('ringcast_state', 'SELECT'), ('ringcast_state', 'INSERT'), ('ringcast_state', 'UPDATE'),
        ('ringcast_reply', 'SELECT'), ('ringcast_reply', 'INSERT'), ('ringcast_reply', 'UPDATE'),
        ('ringcast_reply', 'DELETE'), ('ringcast_store', 'SELECT')) AS needed (name, need)
    WHERE NOT has_table_privilege(to_regclass(needed.name), needed.need)"""
_SETTINGS = """SELECT current_setting('fsync', true) AS fsync, current_setting('full_page_writes', true) AS pages,
    current_setting('server_encoding') AS encoding, current_setting('neon.timeline_id', true) AS neon,
    coalesce(current_setting('synchronous_standby_names', true), '') AS standbys,
    (SELECT count(*) FROM pg_stat_replication AS one WHERE one.state IS DISTINCT FROM 'backup' AND NOT EXISTS (
        SELECT FROM pg_replication_slots AS slot WHERE slot.active_pid = one.pid AND slot.slot_type = 'logical'
    )) AS attached,
    (SELECT string_agg(relname::text, ', ') FROM pg_class WHERE relpersistence <> 'p' AND oid IN (
        to_regclass('ringcast_state'), to_regclass('ringcast_reply'), to_regclass('ringcast_store'),
        to_regclass('ringcast_item'))) AS unlogged"""


async def prepare(connection: Any, store: str, *, may_add: bool = False) -> tuple[str, bool]:
    """Create missing tables, check the role's privileges, and return the store's id and whether it is new.

    Args:
        connection: A connection to the database.
        store: The store's name, for errors.
        may_add: Whether to make the store even if the database has another.

    Raises:
        ConfigError: If the address may mean another store.
        StoreError: If the role lacks a privilege. The message contains the SQL for an administrator to run.
        PostgresError: For any other server error.
    """
    await connection.store_schema.find(connection)  # again, since the store may have been closed for long
    await _require_schema_usage(connection, store)
    if not await are_there(connection):
        await _make(connection, store, may_add=may_add)
    if missing := await connection.fetchval(_MISSING_RIGHTS):
        role = await connection.fetchval("SELECT quote_ident(current_user)")
        raise StoreError(
            f"{store}: the role {role} may not {missing}. Let the owner of the tables run:\n"
            f"GRANT SELECT, INSERT, UPDATE, DELETE ON {connection.qualified(_NAMES)} TO {role};",
            certainty=NOT_SENT,
        ) from PermissionError(missing)
    await require_visible(connection, store)
    found: str | None = await connection.fetchval("SELECT id FROM ringcast_store")
    return found or await _name(connection), found is None


async def _require_schema_usage(connection: Any, store: str) -> None:
    """Raise `StoreError` if the store's schema exists, and is closed to the role."""
    schema = connection.schema
    if schema and (role := await connection.fetchval(_ROLE_WITHOUT_USAGE, schema)):
        raise StoreError(
            f"{store}: the role {role} may not use the schema {schema}. For a store of its own, name another with "
            f"schema= in the address. Otherwise let the schema's owner run:\nGRANT USAGE ON SCHEMA {schema} TO {role};"
            f"\nGRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {schema} TO {role};",
            certainty=NOT_SENT,
        ) from PermissionError(schema)


async def are_there(connection: Any) -> bool:
    """Return whether the store's tables exist."""
    return bool(await connection.fetchval(_ARE_THERE))


async def require_visible(connection: Any, store: str) -> None:
    """Raise `StoreError` if row-level security hides a table without which nothing works."""
    for table in await row_security(connection):
        if table.sees_none and table.name in ("ringcast_state", "ringcast_store"):
            raise StoreError(f"{store}: {table}", certainty=NOT_SENT) from PermissionError(table.qualified)


async def prepare_items(connection: Any, store: str) -> str:
    """Create the table of items beside the others if it is missing. Return why it is unusable, or an empty string."""
    table = await connection.fetchval(_ITEMS_NAME)
    statement = _ITEMS.format(table=table)
    if await connection.fetchval(_MAY_USE_ITEMS, table) is None:
        grants = await connection.fetchval(_GRANTS, table)
        with contextlib.suppress(_asyncpg.InsufficientPrivilegeError):
            async with connection.transaction(isolation="read_committed"):
                await create(connection, store, [table], statement)
                if grants:
                    await connection.execute(grants)
        statement += grants
    if await connection.fetchval(_MAY_USE_ITEMS, table):
        secured = await row_security(connection)
        return next((str(one) for one in secured if one.name == "ringcast_item" and one.sees_none), "")
    role = await connection.fetchval("SELECT quote_ident(current_user)")
    return (
        f"indexes, queues, dicts and kept topics need the table {table}, which the role {role} may not create or use. "
        f"Let an administrator run:\n{statement}GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role};"
    )


async def create(connection: Any, store: str, tables: list[str], statements: str) -> None:
    """Run the statements that create some tables or views, and close those to visitors."""
    async with connection.transaction(isolation="read_committed"):
        await connection.execute(_LOCK)
        new = [table for table in tables if await connection.fetchval("SELECT to_regclass($1) IS NULL", table)]
        if connection.schema and await connection.fetchval("SELECT to_regnamespace($1) IS NULL", connection.schema):
            await connection.execute(f"CREATE SCHEMA {connection.schema}")  # IF NOT EXISTS would need the right, too
        await connection.execute(statements)
        others = await keep_private(connection, new)
    if others:
        get_logger("ringcast").warning(
            f"the database's default privileges let {', '.join(others)} use the new {', '.join(new)}. Unless that is "
            f"meant, run: REVOKE ALL ON {', '.join(new)} FROM {', '.join(others)}",
            store=store,
        )


async def _make(connection: Any, store: str, *, may_add: bool) -> None:
    schema = connection.store_schema
    try:
        async with connection.transaction(isolation="read_committed"):
            await connection.execute(_LOCK)
            await schema.find(connection)  # Another node may have been first.
            if not await are_there(connection):
                if not may_add:
                    await schema.require_no_other(connection)
                await _create_store(connection, store)
    except (_asyncpg.InsufficientPrivilegeError, _asyncpg.InvalidSchemaNameError) as error:
        raise await _cannot_make(connection, store, error) from PermissionError(str(error))
    await schema.find(connection)


async def _create_store(connection: Any, store: str) -> None:
    names = connection.qualified(_NAMES).split(", ")
    if not connection.store_schema.is_default:
        await drop_stand_ins(connection)
        await create(connection, store, names, TABLES)
        return
    # The table of items comes with the others, because the role that first needs it may not be allowed to create one.
    items = connection.qualified("ringcast_item")
    await create(connection, store, [*names, items], TABLES + _ITEMS.format(table=items))


async def _cannot_make(connection: Any, store: str, error: Exception) -> StoreError:
    role, usual = await connection.fetchrow("SELECT quote_ident(current_user), coalesce(current_schema(), 'NAME')")
    start = ", in a schema of the role's search_path:\n"
    if schema := connection.schema:
        start = f":\nCREATE SCHEMA IF NOT EXISTS {schema};\nGRANT USAGE ON SCHEMA {schema} TO {role};"
    choice = ""
    if connection.store_schema.is_default:
        choice = f"To use an existing schema, add schema={usual} to the address, and keep migrations off its tables. "
    return StoreError(
        f"{store}: its tables do not exist, and the role {role} cannot make them: {error}. {choice}Let an "
        f"administrator run this in the database{start}{connection.qualified(TABLES)}"
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON {connection.qualified(_NAMES)} TO {role};",
        certainty=NOT_SENT,
    )


async def _name(connection: Any) -> str:
    """Return the store's id, assigning one unless another node already has."""
    async with connection.transaction(isolation="read_committed"):
        await connection.execute(f"SELECT {DURABLY}")
        await connection.execute("INSERT INTO ringcast_store VALUES (1, $1) ON CONFLICT DO NOTHING", uuid.uuid4().hex)
        return cast("str", await connection.fetchval("SELECT id FROM ringcast_store"))


async def warnings(connection: Any) -> list[str]:
    """Return a warning for each setting that can lose acknowledged writes, refuse commits, or hide or expose rows."""
    found = [str(table) for table in await row_security(connection) if not table.sees_all]
    if exposed := await open_to_visitors(connection):
        found.append(exposed)
    try:
        row = await connection.fetchrow(_SETTINGS)
    except _asyncpg.PostgresError:  # the role may not read these, or the server is only PostgreSQL-compatible
        return found
    if row["encoding"] not in ("UTF8", "SQL_ASCII"):  # the latter stores any bytes
        found.append(
            f"the database's encoding is {row['encoding']}: keys of actors and dicts with other characters are "
            "refused. Use a database that was created with ENCODING 'UTF8'"
        )
    keeps_files = row["neon"] is None  # Neon turns both settings off, because other servers keep its log and pages
    if keeps_files and row["fsync"] == "off":
        found.append("fsync is off: a crash of the server's machine may lose acknowledged state. Set fsync = on")
    if keeps_files and row["pages"] == "off":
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

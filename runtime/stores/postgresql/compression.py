"""Has PostgreSQL compress large values with lz4, unless it cannot, has a standby, or a method is chosen.

Its default, pglz, takes most of the server's time for a large save. Each write changes the default for its own
transaction only. Unlike ``ALTER TABLE … SET COMPRESSION``, that needs no lock and no privilege, and leaves no trace in
a dump. Unlike a session setting, it also works through a pooler, and on an application's connection. The server
decompresses, so every client can read the values.

A physical standby gets the values as they are, and cannot read them if it was built without lz4. No query tells whether
it was, so beside a standby the choice is left to the operator.

A store asks once, when it opens. If its address later leads to a server that refuses lz4, it goes on without.

References:
    PostgreSQL documentation, "TOAST"; "default_toast_compression".
"""

from typing import Any, cast

import asyncpg

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

WITH_LZ4 = "(SELECT set_config('default_toast_compression', 'lz4', true)) IS NOT NULL"
"""An SQL condition that is always true. As a subquery, it runs once, and before any row is written."""

# Before PostgreSQL 14 the setting is missing. Any other source than the built-in default is somebody's choice.
_IS_AVAILABLE_AND_UNSET = """SELECT EXISTS (SELECT FROM pg_settings
    WHERE name = 'default_toast_compression' AND source = 'default' AND 'lz4' = ANY (enumvals))"""

# A standby that is not connected right now is known by its slot, or by the setting. Logical replicas get plain values.
_HAS_STANDBY = """SELECT current_setting('synchronous_standby_names') <> ''
    OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical')
    OR EXISTS (SELECT FROM pg_stat_replication AS sender
        WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = sender.pid))"""


async def should_use_lz4(connection: Any) -> bool:
    """Return whether the server has lz4 and no standby, and no method is set for it, the database or the role."""
    try:
        return bool(await connection.fetchval(f"SELECT ({_IS_AVAILABLE_AND_UNSET}) AND NOT ({_HAS_STANDBY})"))
    except _asyncpg.SyntaxOrAccessError, _asyncpg.FeatureNotSupportedError:
        return False  # the role may not read the settings, or the server is only PostgreSQL-compatible


def is_refusal_of_lz4(error: BaseException | None) -> bool:
    """Return whether a statement failed at `WITH_LZ4`. The error may be that of asyncpg, psycopg or SQLAlchemy."""
    reported = getattr(error, "orig", error)  # SQLAlchemy wraps the driver's error
    # A server that was built without lz4 finds the value invalid, and one before version 14 does not know the setting.
    # The message is localized, but the setting's name in it is not.
    return getattr(reported, "sqlstate", None) in ("22023", "42704") and "toast_compression" in str(reported)

"""Replaces the function of the trigger ``ringcast_floor`` that release 0.3 has created in PostgreSQL.

That function takes the rows that a dump loads for claims, and finds its tables only in their first schema.
"""

from __future__ import annotations

from typing import Any, cast

import asyncpg

from ..runtime.stores.postgresql.floor import FUNCTION

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

_OUTDATED = """SELECT pronamespace::regnamespace::text || '.' || quote_ident(proname) FROM pg_trigger JOIN pg_proc
    ON pg_proc.oid = tgfoid WHERE tgrelid = 'ringcast_state'::regclass AND tgname = 'ringcast_floor'
    AND prosrc NOT LIKE '%-- revision %'"""


async def renew_guard(connection: Any) -> list[str]:
    """Replace the trigger's function if it is that of release 0.3. Return a warning if the role may not."""
    if (function := await connection.fetchval(_OUTDATED)) is None:
        return []
    statement = FUNCTION.format(function=function)
    try:
        async with connection.transaction():
            await connection.execute(statement)
    except _asyncpg.PostgresError:
        if await connection.fetchval(_OUTDATED) is not None:  # unless another node was first
            return [
                f"the function {function} drops rows when a dump is loaded as schema and then data, and this role may "
                f"not replace it. Let its owner run:\n{statement}"
            ]
    return []

"""Replaces the function of the trigger ``ringcast_floor`` that release 0.3 has created in PostgreSQL.

That function takes the rows that a dump loads for claims, and finds its tables only in their first schema. A
whole dump creates the trigger last, and loses nothing. One that is loaded as schema and then data silently loses rows.
"""

from typing import Any, cast

import asyncpg

from ..errors import ConfigError
from ..runtime.stores.interfaces import FLOOR
from ..runtime.stores.postgresql.floor import FUNCTION

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

_OUTDATED = """SELECT pronamespace::regnamespace::text || '.' || quote_ident(proname) FROM pg_trigger JOIN pg_proc
    ON pg_proc.oid = tgfoid WHERE tgrelid = 'ringcast_state'::regclass AND tgname = 'ringcast_floor'
    AND prosrc NOT LIKE '%-- revision %'"""

# Only such a load writes the floor after the trigger, and the store's id no earlier than the floor. Nodes write the id
# first, and a copy creates the trigger after the floor.
_LOADED_THROUGH_TRIGGER = f"""SELECT relnamespace::regnamespace::text
    FROM pg_trigger AS guard JOIN pg_class ON pg_class.oid = tgrelid, ringcast_state AS low, ringcast_store AS store
    WHERE tgrelid = 'ringcast_state'::regclass AND tgname = 'ringcast_floor' AND tgenabled <> 'D' AND low.id = '{FLOOR}'
    AND age(guard.xmin) > age(low.xmin) AND age(low.xmin) >= age(store.xmin)"""


async def renew_guard(connection: Any, store: str) -> list[str]:
    """Replace the trigger's function if it is that of release 0.3. Return a warning if the role may not.

    Raises:
        ConfigError: If a dump was loaded through that function.
    """
    if (function := await connection.fetchval(_OUTDATED)) is None:
        return []
    await _require_whole(connection, store)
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


async def _require_whole(connection: Any, store: str) -> None:
    if schema := await connection.fetchval(_LOADED_THROUGH_TRIGGER):
        raise ConfigError(
            f"{store} may lack rows: its data was loaded after its schema, whose trigger from ringcast 0.3 drops rows "
            "during a load. Load the dump again into an empty database, and run this between the schema and the data:\n"
            f"DROP TRIGGER ringcast_floor ON {schema}.ringcast_state;\n"
            "To go on with the rows that are here instead, run it now"
        )

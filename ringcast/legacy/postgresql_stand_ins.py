"""A store that 0.12 has made in the schema ``ringcast`` also has views under the names of its tables.

They stand on the ``search_path``, where 0.11 looked for the store after a rollback. Nothing uses them any more.
"""

from typing import Any

_TABLES = "ringcast_state", "ringcast_reply", "ringcast_store", "ringcast_item"

_COMMENT = "ringcast: lets release 0.11 find the store"

_IN_SCHEMA = f"""SELECT string_agg(relnamespace::regnamespace::text || '.' || relname, ', ') FROM pg_class
    WHERE relname = ANY ($1::text[]) AND relkind = 'v' AND obj_description(oid, 'pg_class') = '{_COMMENT}'
    AND relnamespace = to_regnamespace(coalesce(nullif($2, ''), quote_ident(current_schema())))"""


async def drop_stand_ins(connection: Any) -> None:
    """Drop the views from the schema in which a further store is about to be made."""
    if views := await connection.fetchval(_IN_SCHEMA, _TABLES, connection.schema):
        await connection.execute(f"DROP VIEW {views}")

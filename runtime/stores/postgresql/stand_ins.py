"""Views through which release 0.11 reaches a store in the default schema. Until 0.13.

That release looks only on the ``search_path``, so after a rollback it would start on a new, empty store. These views
stand there under the names of the tables. PostgreSQL writes through them, and Alembic leaves views alone.

References:
    PostgreSQL documentation, "CREATE VIEW", on updatable views.
"""

from __future__ import annotations

from typing import Any

from .access import keep_private
from .schemas import DEFAULT

__all__ = ["create_stand_ins", "drop_stand_ins"]

_TABLES = "ringcast_state", "ringcast_reply", "ringcast_store", "ringcast_item"

_COMMENT = "ringcast: lets release 0.11 find the store"

_PLACE = f"""SELECT quote_ident(current_schema()), current_setting('server_version_num')::int >= 150000
    WHERE has_schema_privilege(current_schema(), 'CREATE') AND '{DEFAULT}' <> ALL (current_schemas(false))"""
_IN_SCHEMA = f"""SELECT string_agg(relnamespace::regnamespace::text || '.' || relname, ', ') FROM pg_class
    WHERE relname = ANY ($1::text[]) AND relkind = 'v' AND obj_description(oid, 'pg_class') = '{_COMMENT}'
    AND relnamespace = to_regnamespace(coalesce(nullif($2, ''), quote_ident(current_schema())))"""


async def create_stand_ins(connection: Any) -> None:
    """Create the views for a new store, if the role needs them and may. Only their owner can use them."""
    place = await connection.fetchrow(_PLACE)
    if place is None:
        return
    schema, has_invoker_rights = place
    options = "WITH (security_invoker)" if has_invoker_rights else ""  # so that a later GRANT ON ALL opens nothing
    views = [f"{schema}.{table}" for table in _TABLES]
    for view, table in zip(views, _TABLES, strict=True):
        await connection.execute(
            f"CREATE OR REPLACE VIEW {view} {options} AS SELECT *, ctid, xmin FROM {DEFAULT}.{table};"
            f"COMMENT ON VIEW {view} IS '{_COMMENT}'"
        )
    if others := await keep_private(connection, views):
        await connection.execute(f"REVOKE ALL ON {', '.join(views)} FROM {', '.join(others)}")


async def drop_stand_ins(connection: Any) -> None:
    """Drop the views from the schema in which a further store is about to be made."""
    if views := await connection.fetchval(_IN_SCHEMA, _TABLES, connection.schema):
        await connection.execute(f"DROP VIEW {views}")

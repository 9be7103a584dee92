"""Creates the SQL views of the PostgreSQL store, beside its tables; see `sql_views`.

A view runs with the rights of its owner, so a role that may read it needs none on the tables. Its comment tells it from
any other relation of that name.

References:
    PostgreSQL documentation, "CREATE VIEW", on updatable views; "Rules and Privileges".
"""

from __future__ import annotations

from typing import Any, cast

import asyncpg

from ringcast.logger import get_logger

from .postgresql_access import VISITORS, open_to_visitors
from .postgresql_tables import create
from .sql_views import JSON_ITEM, literal, quoted, rows_with

__all__ = ["create_view"]

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

# The subquery makes it read-only. CASE keeps a reader's condition from meeting another item before the view's own does.
_VIEW = """CREATE VIEW {view} AS
    SELECT split_part(lines, chr(10), 1)::jsonb AS key, split_part(lines, chr(10), 2)::jsonb AS state
    FROM (SELECT CASE WHEN {own} THEN convert_from(value, 'UTF8') END AS lines FROM {schema}.ringcast_item
        WHERE {own}) AS item;
COMMENT ON VIEW {view} IS {comment};
"""
_INDEX = (
    f"CREATE INDEX {{how}}IF NOT EXISTS ringcast_item_json ON {{schema}}.ringcast_item (id) WHERE key = '{JSON_ITEM}';"
)
_PLACE = f"""SELECT relnamespace::regnamespace::text, quote_ident(current_user),
    (SELECT string_agg(quote_ident(rolname), ', ') FROM pg_roles WHERE rolname IN ({VISITORS})),
    to_regclass(relnamespace::regnamespace::text || '.ringcast_item_json') IS NOT NULL
    FROM pg_class WHERE oid = 'ringcast_state'::regclass"""
_FOUND = """SELECT oid::regclass::text, obj_description(oid, 'pg_class') FROM pg_class
    WHERE oid = coalesce(to_regclass($1), to_regclass($2))"""
_BRIEFLY = "SELECT set_config('lock_timeout', '1000', true), set_config('statement_timeout', '2000', true);"


async def create_view(connection: Any, store: str, name: str, prefix: str) -> str:
    """Create a view unless it exists. Return why that is impossible, or an empty string."""
    schema, role, visitors, has_index = await connection.fetchrow(_PLACE)
    view, comment = f"{schema}.{quoted(name)}", f"ringcast: the states in the rows {prefix}KEY]"
    low, high = map(_literal, rows_with(prefix))
    own = f"key = '{JSON_ITEM}' AND id >= {low} AND id < {high}"
    statement = _VIEW.format(view=view, schema=schema, own=own, comment=_literal(comment))
    names = view, view if connection.schema else quoted(name)  # it must not hide a table later in the search_path
    try:
        if await connection.fetchrow(_FOUND, *names) is None:
            await create(connection, store, [view], statement)
    except (_asyncpg.DuplicateTableError, _asyncpg.UniqueViolationError):
        pass  # another node was first
    except _asyncpg.InsufficientPrivilegeError:
        closing = f"REVOKE ALL ON {view} FROM {visitors};\n" if visitors else ""
        index = _INDEX.format(how="CONCURRENTLY ", schema=schema)
        return f"the role {role} may not create it. Let the owner of the tables run:\n{statement}{closing}{index}"
    found, its_comment = await connection.fetchrow(_FOUND, *names)
    if its_comment != comment:
        return f"{found} is another table or view, which is left as it is: drop it, or choose another name"
    for warning in (await open_to_visitors(connection, view), "" if has_index else await _index(connection, schema)):
        if warning:
            get_logger("ringcast").warning(warning, store=store)
    return ""


async def _index(connection: Any, schema: str) -> str:
    """Create the index by which views pass over other items, if saves need not wait long. Otherwise return advice."""
    try:
        await connection.execute(_BRIEFLY + _INDEX.format(how="", schema=schema))
    except _asyncpg.UniqueViolationError:
        pass  # another node was first
    except (_asyncpg.InsufficientPrivilegeError, _asyncpg.LockNotAvailableError, _asyncpg.QueryCanceledError):
        index = _INDEX.format(how="CONCURRENTLY ", schema=schema)
        return f"SQL views are slow beside many other items, until the owner of the tables runs: {index}"
    return ""


def _literal(text: str) -> str:
    """Return a constant that means the same whatever ``standard_conforming_strings`` is."""
    return "E" + literal(text.replace("\\", "\\\\")) if "\\" in text else literal(text)

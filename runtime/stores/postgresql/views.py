"""Creates the SQL views of the PostgreSQL store; see `sql_views`, and `schemas` for their place.

A view runs with the rights of its owner, so a role that may read it needs none on the tables. Its comment tells it from
any other relation of that name.

Parsing a state takes many times as long as a report needs for it. So a trigger parses each once, into a column beside
the item's value. An item that was written before there was a trigger, as by a restore, is parsed when it is read.

Rejected: parsing in the view alone, which makes reports far slower than those over a table, and keeping only the parsed
column. The text is the smaller part of a save's cost, and it is what ``ringcast store backup`` copies.

References:
    PostgreSQL documentation, "CREATE VIEW", on updatable views; "Rules and Privileges".
"""

from typing import Any, cast

import asyncpg

from ringcast.logger import get_logger

from ..sql_views import JSON_ITEM, literal, quoted, rows_with
from .access import VISITORS, open_to_visitors
from .tables import create

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

# The subquery makes it read-only. CASE keeps a reader's condition from meeting another item before the view's own does.
_VIEW = """CREATE VIEW {view} AS
    SELECT CASE WHEN is_own THEN split_part(convert_from(value, 'UTF8'), chr(10), 1)::jsonb END AS key,
    CASE WHEN is_own THEN coalesce(parsed, split_part(convert_from(value, 'UTF8'), chr(10), 2)::jsonb) END AS state
    FROM (SELECT {own} AS is_own, value, parsed FROM {schema}.ringcast_item) AS item WHERE is_own;
COMMENT ON VIEW {view} IS {comment};
"""
_PARSING = f"""ALTER TABLE {{schema}}.ringcast_item ADD COLUMN IF NOT EXISTS parsed JSONB;
CREATE OR REPLACE FUNCTION {{schema}}.ringcast_parse() RETURNS trigger LANGUAGE plpgsql AS $body$ BEGIN
    NEW.parsed := split_part(convert_from(NEW.value, 'UTF8'), chr(10), 2)::jsonb;
    RETURN NEW;
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    NEW.parsed := 'null';
    RETURN NEW;
END $body$;
DROP TRIGGER IF EXISTS ringcast_parse ON {{schema}}.ringcast_item;
CREATE TRIGGER ringcast_parse BEFORE INSERT OR UPDATE ON {{schema}}.ringcast_item FOR EACH ROW
    WHEN (NEW.key = '{JSON_ITEM}') EXECUTE PROCEDURE {{schema}}.ringcast_parse();
"""
_INDEX = (
    f"CREATE INDEX {{how}}IF NOT EXISTS ringcast_item_json ON {{schema}}.ringcast_item (id) WHERE key = '{JSON_ITEM}';"
)
_PLACE = f"""SELECT relnamespace::regnamespace::text, quote_ident(current_user),
    (SELECT string_agg(quote_ident(rolname), ', ') FROM pg_roles WHERE rolname IN ({VISITORS})),
    to_regclass(relnamespace::regnamespace::text || '.ringcast_item_json') IS NOT NULL,
    EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'ringcast_item'::regclass AND tgname = 'ringcast_parse')
    FROM pg_class WHERE oid = 'ringcast_state'::regclass"""
_FOUND = """SELECT oid::regclass::text, obj_description(oid, 'pg_class') FROM pg_class
    WHERE oid = coalesce(to_regclass($1), to_regclass($2))"""
_HAS_HAD_VIEWS = """SELECT EXISTS (
    SELECT FROM pg_trigger WHERE tgrelid = to_regclass('ringcast_item') AND tgname = 'ringcast_parse')"""
_HAS_JSON = f"SELECT EXISTS (SELECT FROM ringcast_item WHERE key = '{JSON_ITEM}' AND id >= $1 AND id < $2)"
_BRIEFLY = "SELECT set_config('lock_timeout', '1000', true), set_config('statement_timeout', '2000', true);"
"""Begins a request that saves wait for. One request is one transaction, so a client that stalls holds no lock."""


async def create_view(connection: Any, store: str, name: str, prefix: str) -> str:
    """Create a view unless it exists. Return why that is impossible, or an empty string."""
    schema, role, visitors, has_index, is_parsing = await connection.fetchrow(_PLACE)
    view = f"{await connection.store_schema.for_applications(connection)}.{quoted(name)}"
    comment = f"ringcast: the states in the rows {prefix}KEY]"
    low, high = map(_literal, rows_with(prefix))
    own = f"key = '{JSON_ITEM}' AND id >= {low} AND id < {high}"
    statement = _VIEW.format(view=view, schema=schema, own=own, comment=_literal(comment))
    parsing = "" if is_parsing else _PARSING.format(schema=schema)
    is_on_path = not connection.schema or connection.store_schema.is_default
    names = view, quoted(name) if is_on_path else view  # it must not hide a table later in the search_path
    try:
        if await connection.fetchrow(_FOUND, *names) is None:
            if parsing:
                await connection.execute(_BRIEFLY + parsing)
            await create(connection, store, [view], statement)
    except _asyncpg.DuplicateTableError, _asyncpg.UniqueViolationError:
        pass  # another node was first
    except _asyncpg.LockNotAvailableError, _asyncpg.QueryCanceledError:  # trying again at once would hold saves up
        return "something, such as VACUUM or a long query, keeps the table of items from getting a column just now"
    except _asyncpg.InsufficientPrivilegeError:
        closing = f"REVOKE ALL ON {view} FROM {visitors};\n" if visitors else ""
        index = _INDEX.format(how="CONCURRENTLY ", schema=schema)
        return (
            f"the role {role} may not create it. Let the owner of the tables run:\n{parsing}{statement}{closing}{index}"
        )
    found, its_comment = await connection.fetchrow(_FOUND, *names)
    if its_comment != comment:
        return f"{found} is another table or view, which is left as it is: drop it, or choose another name"
    for warning in (await open_to_visitors(connection, view), "" if has_index else await _index(connection, schema)):
        if warning:
            get_logger("ringcast").warning(warning, store=store)
    return ""


async def has_had_views(connection: Any) -> bool:
    """Return whether a view was ever created on this store."""
    return bool(await connection.fetchval(_HAS_HAD_VIEWS))


async def has_json(connection: Any, prefix: str) -> bool:
    """See `JSONStore`."""
    return bool(await connection.fetchval(_HAS_JSON, *rows_with(prefix)))


async def _index(connection: Any, schema: str) -> str:
    """Create the index by which views pass over other items, if saves need not wait long. Otherwise return advice."""
    try:
        await connection.execute(_BRIEFLY + _INDEX.format(how="", schema=schema))
    except _asyncpg.UniqueViolationError:
        pass  # another node was first
    except _asyncpg.InsufficientPrivilegeError, _asyncpg.LockNotAvailableError, _asyncpg.QueryCanceledError:
        index = _INDEX.format(how="CONCURRENTLY ", schema=schema)
        return f"SQL views are slow beside many other items, until the owner of the tables runs: {index}"
    return ""


def _literal(text: str) -> str:
    """Return a constant that means the same whatever ``standard_conforming_strings`` is."""
    return "E" + literal(text.replace("\\", "\\\\")) if "\\" in text else literal(text)

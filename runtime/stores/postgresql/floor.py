"""The trigger that starts a new row of the PostgreSQL store above `FLOOR`.

A claim reads the floor by itself, but from a snapshot that may be older than a removal which it has waited for. The
trigger reads it afresh, under a lock that excludes removals. So no row is removed without the trigger, and a store from
which none was removed does not pay for it. A claim inserts neither a payload nor an `op_id`, so the trigger leaves
alone the rows that a restore loads.
"""

from typing import Any, cast

import asyncpg

from ..interfaces import FLOOR, UNFINISHED

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

LOCK = 7214064
"""The advisory lock that claims share, and that a removal holds alone."""

_REVISION = "-- revision 2"
"""Stands in the function, so that one which must be replaced can be recognised."""

# The search path lasts for the call. So the plans are kept, and the function finds the tables wherever they are moved.
FUNCTION = f"""CREATE OR REPLACE FUNCTION {{function}}() RETURNS trigger LANGUAGE plpgsql
SET search_path = '' AS $body$
DECLARE low record; {_REVISION}
BEGIN
    IF NEW.op_id IS NOT NULL OR NEW.payload IS NOT NULL THEN RETURN NEW; END IF;
    PERFORM set_config('search_path', quote_ident(TG_TABLE_SCHEMA), true), pg_advisory_xact_lock_shared({LOCK});
    SELECT ver, lineage, view INTO low FROM "ringcast_state" WHERE id = '{FLOOR}';
    IF NOT FOUND OR (low.ver < NEW.ver AND (low.lineage <> NEW.lineage OR low.view <= NEW.view))
        THEN RETURN NEW; END IF;
    IF (SELECT id FROM "ringcast_store") LIKE '{UNFINISHED}%' THEN RETURN NEW; END IF;
    IF low.lineage = NEW.lineage AND low.view > NEW.view
        AND NOT EXISTS (SELECT FROM "ringcast_state" WHERE id = NEW.id) THEN RETURN NULL; END IF;
    NEW.ver := low.ver + 1;
    RETURN NEW;
END $body$;
"""
_TRIGGER = f"""CREATE TRIGGER ringcast_floor BEFORE INSERT ON {{schema}}.ringcast_state FOR EACH ROW
    WHEN (NEW.id <> '{FLOOR}') EXECUTE PROCEDURE {{schema}}.ringcast_floor();
"""
_STANDING = """SELECT relnamespace::regnamespace::text, quote_ident(current_user), has_table_privilege(oid, 'DELETE'),
    EXISTS (SELECT FROM pg_trigger WHERE tgrelid = pg_class.oid AND tgname = 'ringcast_floor' AND tgenabled <> 'D')
    FROM pg_class WHERE oid = 'ringcast_state'::regclass"""


async def guard_floor(connection: Any) -> str:
    """Create the trigger if it is missing. Return why no row can be removed, or an empty string."""
    schema, role, may_delete, is_there = await connection.fetchrow(_STANDING)
    guard = "" if is_there else FUNCTION.format(function=f"{schema}.ringcast_floor") + _TRIGGER.format(schema=schema)
    if guard:
        try:
            # One request is one transaction, so a client that stalls holds no lock. Saves wait while it waits.
            await connection.execute(f"SELECT set_config('lock_timeout', '1500', true); {guard}")
        except _asyncpg.LockNotAvailableError:  # trying again at once would hold the saves up all the time
            return "no row can be removed yet: something, such as VACUUM, keeps the table from getting its trigger"
        except _asyncpg.PostgresError as error:
            if not (await connection.fetchrow(_STANDING))[3]:  # unless another node was first
                if not isinstance(error, _asyncpg.SyntaxOrAccessError | _asyncpg.FeatureNotSupportedError):
                    raise
                may_delete = False
    if may_delete:
        return ""
    return (
        f"no row can be removed, because the role {role} may not delete one, or create the trigger that makes it safe. "
        f"Let the owner of the tables run:\n{guard}GRANT DELETE ON {schema}.ringcast_state TO {role};"
    )

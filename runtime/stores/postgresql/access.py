"""Who can see the rows of the PostgreSQL store's tables: visitors must not, and this role must see them all.

A host that serves a schema over HTTP grants each new table in it to the roles of its visitors. Those grants are revoked
from a table when it is created. All others may be meant, as for a second service or for backups, and so are at most
reported.

Row-level security hides rows without an error, and a hidden row looks like one that does not exist. It does not apply
to a table's owner unless it is forced. Another role surely sees all rows only if a policy says ``USING (true)``.

References:
    PostgreSQL documentation, "ALTER DEFAULT PRIVILEGES"; "Row Security Policies"; "pg_policies".
"""

from typing import Any, NamedTuple, cast

import asyncpg

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

VISITORS = "'anon', 'authenticated', 'anonymous', 'web_anon'"
"""The roles as which Supabase, Neon and PostgREST run the requests from the web."""

_TABLES = """to_regclass('ringcast_state'), to_regclass('ringcast_reply'), to_regclass('ringcast_store'),
    to_regclass('ringcast_item')"""

_GRANTEES = f"""SELECT DISTINCT coalesce(quote_ident(rolname), 'PUBLIC') AS role, rolname IN ({VISITORS}) AS is_visitor
    FROM pg_class CROSS JOIN aclexplode(relacl) LEFT JOIN pg_roles ON pg_roles.oid = grantee
    WHERE pg_class.oid = ANY ($1::text[]::regclass[]) AND grantee <> relowner ORDER BY role"""

_OPEN = f"""SELECT string_agg(DISTINCT oid::regclass::text, ', ') AS tables, string_agg(DISTINCT role, ', ') AS roles
    FROM pg_class, (SELECT rolname::text FROM pg_roles WHERE rolname IN ({VISITORS}) AND rolname <> current_user
        UNION SELECT 'public') AS visitor (role)
    WHERE oid IN ({{}}) AND NOT relrowsecurity AND has_schema_privilege(role, relnamespace, 'USAGE')
    AND has_table_privilege(role, oid, 'SELECT, INSERT, UPDATE, DELETE')"""

# Permissive policies add rows, and restrictive ones take rows away. "*" is FOR ALL, and "r" is FOR SELECT.
_ROW_SECURITY = f"""SELECT relname::text AS name, pg_class.oid::regclass::text AS qualified,
    quote_ident(current_user) AS role, bool_or(polpermissive) IS NOT TRUE AS sees_none,
    bool_or(polpermissive AND is_true) IS TRUE AND bool_and(polpermissive OR is_true) IS TRUE AS sees_all
    FROM pg_class LEFT JOIN LATERAL (
        SELECT polpermissive, pg_get_expr(polqual, polrelid) = 'true' AS is_true FROM pg_policy
        WHERE polrelid = pg_class.oid AND polcmd IN ('*', 'r') AND polqual IS NOT NULL
        AND EXISTS (SELECT FROM unnest(polroles) AS one WHERE one = 0 OR pg_has_role(one, 'USAGE'))) AS policy ON true
    WHERE pg_class.oid IN ({_TABLES}) AND relrowsecurity AND row_security_active(pg_class.oid)
    GROUP BY pg_class.oid, relname ORDER BY relname"""


class RowSecurity(NamedTuple):
    """A table whose row-level security applies to this role."""

    name: str
    qualified: str
    """The name to use in a statement."""
    role: str
    sees_none: bool
    sees_all: bool

    def __str__(self) -> str:
        """Say what is hidden, and how to mend that."""
        policy = '"ringcast for ' + self.role.strip('"') + '"'
        return (
            f"row-level security {'hides the' if self.sees_none else 'may hide'} rows of {self.qualified} from the "
            f"role {self.role}. Use a role with BYPASSRLS, or let the table's owner run: "
            f"CREATE POLICY {policy} ON {self.qualified} TO {self.role} USING (true)"
        )


async def row_security(connection: Any) -> list[RowSecurity]:
    """Return the store's tables whose row-level security applies to this role."""
    return [RowSecurity(*row) for row in await _look_up(connection, _ROW_SECURITY)]


async def keep_private(connection: Any, tables: list[str]) -> list[str]:
    """Revoke the visitors' privileges on tables that were just created; return the other roles that have some."""
    grantees = await _look_up(connection, _GRANTEES, tables)
    if visitors := [row["role"] for row in grantees if row["is_visitor"]]:
        await connection.execute(f"REVOKE ALL ON {', '.join(tables)} FROM {', '.join(visitors)}")
    return [row["role"] for row in grantees if not row["is_visitor"]]


async def open_to_visitors(connection: Any, view: str | None = None) -> str:
    """Return a warning if visitors or all roles may use a table, or else this view; otherwise an empty string."""
    asked = (_OPEN.format(_TABLES),) if view is None else (_OPEN.format("to_regclass($1)"), view)
    [(tables, roles)] = await _look_up(connection, *asked) or [(None, None)]
    if tables is None:
        return ""
    return (
        f"{tables} can be read or changed by {roles}: if the host serves this schema over HTTP, as Supabase does, "
        f"anybody can get at the actors' states. Let the owner of the tables run: REVOKE ALL ON {tables} FROM {roles}"
    )


async def _look_up(connection: Any, query: str, *parts: object) -> list[Any]:
    """Query the catalog. A server that is only compatible with PostgreSQL may lack these parts, and so has no rows."""
    try:
        async with connection.transaction():  # or a savepoint, so that an error leaves the caller's transaction usable
            return cast("list[Any]", await connection.fetch(query, *parts))
    except _asyncpg.SyntaxOrAccessError, _asyncpg.FeatureNotSupportedError:
        return []

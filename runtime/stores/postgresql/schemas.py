"""Decides which schema of a database holds the store.

An address may name it, with ``schema`` or with a ``search_path`` of its own. Otherwise the store is the one that exists
on the role's ``search_path`` or in `DEFAULT`. A new one is made in `DEFAULT`, because the application's migrations take
every table on the path for theirs. What applications name in SQL, ``ringcast_send`` and the views, stays on the path.

A missing row looks like a new actor. So nothing is guessed between two stores, and no node adds a second one.
"""

from typing import Any, NamedTuple

from ringcast.errors import ConfigError

from .address import PostgreSQLAddress

DEFAULT = "ringcast"

# The table's name is a parameter, because a connection qualifies it wherever it stands in a statement.
_STORES = """SELECT nspname::text, nspname = ANY (current_schemas(false))
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relname = $1 AND relkind IN ('r', 'p')
    AND (has_schema_privilege(relnamespace, 'USAGE') OR nspname = $2) ORDER BY nspname"""
_MAY_USE_DEFAULT = f"SELECT has_schema_privilege('{DEFAULT}', 'USAGE')"

# A schema with the name of the role comes first on its path, and would take over its unqualified CREATE statements.
_WOULD_HIDE_TABLES = f"""SELECT current_user = '{DEFAULT}' AND to_regnamespace('{DEFAULT}') IS NULL AND EXISTS (
    SELECT FROM pg_tables WHERE schemaname = current_schema() AND tableowner = current_user)"""

_OF_TABLES = "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'ringcast_state'::regclass"
_ON_PATH = f"""SELECT coalesce(
    (SELECT min(pronamespace::regnamespace::text) FROM pg_proc
        WHERE proname = 'ringcast_send' AND pg_function_is_visible(oid)),
    (SELECT quote_ident(name) FROM unnest(current_schemas(false)) WITH ORDINALITY AS path (name, place)
        WHERE name <> '{DEFAULT}' AND has_schema_privilege(name, 'CREATE') ORDER BY place LIMIT 1),
    '{DEFAULT}')"""


class _FoundStore(NamedTuple):
    schema: str
    is_on_path: bool


class StoreSchema:
    """Where the store of one address is.

    Attributes:
        name: The schema that has the tables or is to get them; an empty string if the ``search_path`` finds them.
        quoted: The same as an identifier.
        is_settled: Whether `name` is final. A running node stays with its store, even if another appears.
    """

    def __init__(self, address: PostgreSQLAddress) -> None:
        """Start with what the address says."""
        self._store = address.name
        has_own_path = "search_path" in address.settings or "search_path" in address.settings.get("options", "")
        self._is_named = bool(address.schema) or has_own_path
        self.is_settled = self._is_named
        self._choose(address.schema)

    def _choose(self, name: str) -> None:
        self.name = name
        self.quoted = name and f'"{name}"'

    @property
    def is_default(self) -> bool:
        """Whether the store is in `DEFAULT` although its address does not say so."""
        return bool(self.name) and not self._is_named

    async def find(self, connection: Any) -> None:
        """Look for the store, unless the address names its schema. Raise `ConfigError` if two could be meant."""
        if self._is_named:
            return
        stores = await _stores(connection)
        on_path = [store.schema for store in stores if store.is_on_path and store.schema != DEFAULT]
        has_default = any(store.schema == DEFAULT for store in stores)
        if on_path and has_default and await connection.fetchval(_MAY_USE_DEFAULT):
            raise ConfigError(
                f"{self._store} has one store in the schema {on_path[0]}, and another in the schema {DEFAULT}. Add "
                f"schema={on_path[0]} or schema={DEFAULT} to the address, whichever holds the data of these nodes"
            )
        if on_path or has_default:
            self._choose("" if on_path else DEFAULT)
            self.is_settled = True
        else:
            self._choose("" if await connection.fetchval(_WOULD_HIDE_TABLES) else DEFAULT)

    async def require_no_other(self, connection: Any) -> None:
        """Raise `ConfigError` if the database has a store that the address does not lead to."""
        stores = await _stores(connection)
        if any(store.schema == self.name if self.name else store.is_on_path for store in stores):
            return
        for store in stores:
            if store.schema != DEFAULT or await connection.fetchval(_MAY_USE_DEFAULT):
                raise ConfigError(
                    f"{self._store} has no store, but the schema {store.schema} of its database has one. To use that "
                    f"data, put schema={store.schema} into the address. To make a second, empty store, run "
                    "`ringcast store init --store ADDRESS` once with this address"
                )

    async def for_applications(self, connection: Any) -> str:
        """Return the quoted name of the schema for ``ringcast_send`` and the views. The tables must exist."""
        schema: str = await connection.fetchval(_ON_PATH if self.is_default else _OF_TABLES)
        return schema


async def _stores(connection: Any) -> list[_FoundStore]:
    """Return the stores in the schemas that the role may use, and that in `DEFAULT` in any case."""
    return [_FoundStore(*row) for row in await connection.fetch(_STORES, "ringcast_store", DEFAULT)]

"""Reads the enqueued messages in a PostgreSQL store, and creates the function ``ringcast_send``."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, cast

import asyncpg

from ringcast.errors import NOT_SENT, StoreError

from ..enqueue_statements import (
    DATABASE,
    Limits,
    Location,
    argument_limit_in,
    closing_statement,
    function_definitions,
    function_signatures,
)
from ..enqueued_items import AFTER_ALL, ANY_WAITING, ROW, WAITING, Page
from .server import FAILURES, TIMEOUT, PostgreSQLServer
from .statements import VERSIONS

_asyncpg = cast("Any", asyncpg)  # asyncpg is untyped

# ORDER BY and LIMIT make it one step in the index. EXISTS could scan the table behind a pooler, which drops settings.
VERSIONS_AND_WAITING = f"""{VERSIONS} WHERE a.id <> '{ANY_WAITING}'
    UNION ALL SELECT NULL, '{ANY_WAITING}', count(*) FROM (SELECT FROM ringcast_item
        WHERE id = '{ROW}' AND key > '{WAITING}' AND key < '{WAITING}{AFTER_ALL}' ORDER BY key LIMIT 1) AS first"""
"""Like `VERSIONS`, for ids among which is `ANY_WAITING`."""

# octet_length does not fetch a large value, so those beyond the budget cost nothing.
_PAGE = f"""SELECT key, CASE WHEN sum(octet_length(value)) OVER (ORDER BY key) - octet_length(value) < $4::bigint
        THEN value END
    FROM (SELECT key, value FROM ringcast_item WHERE id = '{ROW}' AND key > $1 AND key < $2 ORDER BY key LIMIT $3)
    AS page ORDER BY key"""

_SCHEMA = "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = 'ringcast_state'::regclass"
_LOCATION = f"SELECT ({_SCHEMA}), {DATABASE}"
_MICROSECONDS = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint"
_SOURCE = "SELECT prosrc FROM pg_proc WHERE oid = to_regprocedure($1)"
_OPEN_TO_PUBLIC = """SELECT string_agg(signature, ', ') FROM unnest($1::text[]) AS signature
    WHERE has_function_privilege('public', to_regprocedure(signature), 'EXECUTE')"""
_LOCK = "SELECT pg_advisory_xact_lock(7214063)"
"""Concurrent changes to one function in the catalog would conflict."""
_LOCATION_IF_THERE = f"""SELECT relnamespace::regnamespace::text, {DATABASE}
    FROM pg_class WHERE oid = to_regclass('ringcast_item')"""
_MAY_HAVE_TABLE = """SELECT coalesce(
    has_table_privilege(to_regclass('ringcast_item'), 'DELETE'), has_schema_privilege(relnamespace, 'CREATE'))
    FROM pg_class WHERE oid = 'ringcast_state'::regclass"""


class PostgreSQLEnqueued:
    """The enqueued messages of one `PostgreSQLStore`. Each method raises `StoreError` if the store is unavailable."""

    def __init__(
        self,
        server: PostgreSQLServer,
        run: Callable[[Callable[[Any], Awaitable[Any]]], Awaitable[Any]],
        require_items: Callable[[], Awaitable[None]],
        without_growth: Callable[[], AbstractContextManager[None]],
    ) -> None:
        """Use a store's connections.

        Args:
            server: The store's server.
            run: Calls a function, which must be safe to repeat, with a connection.
            require_items: Creates the table of items if it is missing.
            without_growth: Returns a block during which the store opens no further connection.
        """
        self.without_growth = without_growth
        self.schema = server.address.schema
        self.store_name = server.address.name
        self._server = server
        self._run = run
        self._require_items = require_items

    async def locate(self) -> Location:
        """Return where applications must insert their messages, and create that table if it is missing."""
        await self._require_items()
        return Location(*await self._run(lambda connection: connection.fetchrow(_LOCATION)))

    async def locate_unopened(self) -> Location | None:
        """Like `locate`, on a connection of its own while the store is not open. Return None if there is no table."""
        connection: Any = None
        try:
            async with asyncio.timeout(TIMEOUT):
                connection = await self._server.connect()
                row = await connection.fetchrow(_LOCATION_IF_THERE)
                await connection.close()
        except FAILURES as error:
            raise StoreError(f"{self.store_name}: {error!r}", certainty=NOT_SENT) from error
        finally:
            if connection is not None:
                connection.terminate()
        return None if row is None else Location(*row)

    async def may_have_table(self) -> bool:
        """Return whether the role may use the table of items, or create it. Trying would fill the server's log."""
        return bool(await self._run(lambda connection: connection.fetchval(_MAY_HAVE_TABLE)))

    async def page(self, after: str, before: str, limit: int, max_bytes: int) -> Page:
        """Return up to `limit` items between two keys, as of one moment. Values end once they exceed `max_bytes`."""
        await self._require_items()
        rows = await self._run(lambda connection: connection.fetch(_PAGE, after, before, limit, max_bytes))
        return Page([key for key, _ in rows], [value for _, value in rows if value is not None])

    async def microseconds(self) -> int:
        """Return the Unix time by the server's clock, which orders the messages."""
        return cast("int", await self._run(lambda connection: connection.fetchval(_MICROSECONDS)))

    async def create_function(self, limits: Limits) -> None:
        """Create or update ``ringcast_send``. If the role may not, the error tells an administrator what to run."""
        await self._require_items()
        await self._run(partial(self._create_function, limits))

    async def _create_function(self, limits: Limits, connection: Any) -> None:
        statements = ""
        try:
            async with connection.transaction(isolation="read_committed"):
                await connection.execute(_LOCK)
                statements = await _missing_statements(connection, limits)
                if statements:
                    await connection.execute(statements)
        except _asyncpg.InsufficientPrivilegeError:
            raise StoreError(
                f"{self.store_name}: this node's role may not create or update the function. Let the owner of the "
                f"tables run, in one transaction:\n{statements}",
                certainty=NOT_SENT,
            ) from None

    async def argument_limit(self) -> int | None:
        """Return the most bytes of arguments that ``ringcast_send`` takes, or None if it does not exist."""

        async def read_source(connection: Any) -> Any:
            signatures = await _signatures(connection)
            return await connection.fetchval(_SOURCE, signatures[0])

        return argument_limit_in(await self._run(read_source) or "")

    async def revoke_from_public(self) -> None:
        """Close ``ringcast_send`` to the roles without a grant of their own."""

        async def revoke(connection: Any) -> None:
            async with connection.transaction(isolation="read_committed"):
                await connection.execute(_LOCK)
                if signatures := await _open_to_public(connection):
                    await connection.execute(f"REVOKE ALL ON FUNCTION {signatures} FROM PUBLIC")

        await self._run(revoke)
        # PostgreSQL only warns if a role that does not own the function tries to revoke it.
        if remedy := await self._run(public_access_remedy):
            raise StoreError(
                f"{self.store_name}: this role may not revoke ringcast_send from PUBLIC; {remedy}", certainty=NOT_SENT
            )


async def public_access_remedy(connection: Any) -> str | None:
    """If ``ringcast_send`` is granted to PUBLIC, as after a restore without ACLs, return what to do about it."""
    signatures = await _open_to_public(connection)
    if signatures is None:
        return None
    return (
        "let its owner run these statements, the first for each role that calls it or fires a trigger that does: "
        f"GRANT EXECUTE ON FUNCTION {signatures} TO your_role; REVOKE ALL ON FUNCTION {signatures} FROM PUBLIC;"
    )


async def _signatures(connection: Any) -> list[str]:
    return function_signatures(await connection.store_schema.for_applications(connection))


async def _open_to_public(connection: Any) -> str | None:
    """Return the signatures of ``ringcast_send`` that are granted to PUBLIC, as a list in SQL, or None."""
    return cast("str | None", await connection.fetchval(_OPEN_TO_PUBLIC, await _signatures(connection)))


async def _missing_statements(connection: Any, limits: Limits) -> str:
    """Return the statements that bring the functions up to date. Replacing a function keeps its grants."""
    home = await connection.store_schema.for_applications(connection)
    definitions = function_definitions(home, await connection.fetchval(_SCHEMA), limits)
    statements = ""
    for signature, definition in zip(function_signatures(home), definitions, strict=True):
        source = await connection.fetchval(_SOURCE, signature)
        if source is None:
            statements += definition + closing_statement(signature)
        elif source not in definition:
            statements += definition
    return statements

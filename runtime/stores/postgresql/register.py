"""A register in PostgreSQL: a row of ``ringcast_state`` whose version stays 0, so that no further right is needed.

Each request is one statement, which suits poolers. It compares the value and not a version, because a failover that
loses the last writes would give their versions out again.

A register has a connection of its own. If the server has none to spare for it at the start, it uses the store's.
A pooler in session mode does not refuse a connection, but lets it wait. So there the register uses the store's for a
while whenever a request has been given up for want of its own.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.logger import get_logger

from ..connections import ConnectionPool
from ..registers import register_row
from .address import PostgreSQLAddress
from .schemas import StoreSchema
from .server import FAILURES, PREPARED_STATEMENT_LOST, TIMEOUT, PostgreSQLServer
from .tables import DURABLY

_VALUE = "(SELECT payload FROM ringcast_state WHERE id = $1)"
_READ = f"SELECT false, {_VALUE}"
_CREATE = f"""WITH swapped AS (
    INSERT INTO ringcast_state (id, ver, lineage, view, owner, payload) VALUES ($1, 0, '', 0, '', $2)
    ON CONFLICT (id) DO UPDATE SET payload = excluded.payload WHERE ringcast_state.payload IS NULL RETURNING {DURABLY})
    SELECT EXISTS (SELECT FROM swapped), {_VALUE}"""
_SWAP = f"""WITH swapped AS (
    UPDATE ringcast_state SET payload = $2 WHERE id = $1 AND payload = $3 RETURNING {DURABLY})
    SELECT EXISTS (SELECT FROM swapped), {_VALUE}"""

_ATTEMPTS = 2
"""Connection attempts at once: one that a slow server may yet accept, and a new one in case its packets were lost."""

_CLOSE_TIMEOUT = 0.5

_SILENCE_MAX = 2.0
"""Seconds for which a node that falls silent inside a transaction keeps the row from all others."""

_BORROW_SECONDS = 60.0
"""Seconds for which a register that a pooler has let wait uses the store's connections."""

_TOO_MANY_CONNECTIONS = "53300"

_ERRORS: tuple[type[Exception], ...] = (*FAILURES, ConfigError)


class PostgreSQLRegister:
    """A `Register` in a database that has the store's tables."""

    is_on_server = True

    def __init__(
        self,
        address: PostgreSQLAddress,
        cluster: str,
        lend: Callable[[str, list[Any]], Awaitable[Any]],
        *,
        is_pooled: bool = False,
        schema: StoreSchema | None = None,
    ) -> None:
        """Prepare to connect. `lend` runs a statement on a connection of the store, and returns its row."""
        self._lend = lend
        self._is_pooled = is_pooled
        self._has_connected = self._has_warned = False
        self._borrows_until = 0.0
        self._name = address.name
        self._row = register_row(cluster)
        self._server = PostgreSQLServer(address, schema)
        self._connections = ConnectionPool(self._server.connect, _ATTEMPTS, _CLOSE_TIMEOUT)

    async def swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        """See `Register`. Nothing is tried again: the caller must learn that the server was away."""
        statement, *parts = (_READ,) if new is None else (_CREATE, new) if expected is None else (_SWAP, new, expected)
        if monotonic() < self._borrows_until:
            return await self._borrow(statement, parts)
        try:
            connection = self._connections.take_idle() or await self._acquire()
            self._has_connected = True
            return await self._fetch(connection, statement, parts)
        except _ERRORS as error:
            if getattr(error, "sqlstate", None) == _TOO_MANY_CONNECTIONS and not self._has_connected:
                self._borrows_until = math.inf
                return await self.swap(expected, new)
            if getattr(error, "sqlstate", None) in PREPARED_STATEMENT_LOST:
                self._server.disable_cache()
            raise StoreError(f"{self._name}: {str(error) or type(error).__name__}", certainty=NOT_SENT) from error

    async def _borrow(self, statement: object, parts: list[Any]) -> tuple[bool, bytes | None]:
        is_swapped, found = await self._lend(str(statement), [self._row, *parts])
        if not self._has_warned:
            self._has_warned = True
            get_logger("ringcast").warning(
                "the server has no connection to spare for the cluster's row, so it shares those of the store",
                store=self._name,
                advice="allow one more for each node, or a blocked event loop is mistaken for a store outage",
            )
        return is_swapped, found

    async def _fetch(self, connection: Any, statement: object, parts: list[Any]) -> tuple[bool, bytes | None]:
        try:
            if connection.is_strict:
                async with connection.read_committed(_SILENCE_MAX):
                    is_swapped, found = await connection.fetchrow(statement, self._row, *parts)
            else:
                is_swapped, found = await connection.fetchrow(statement, self._row, *parts)
            if connection.is_unsure:
                raise ConnectionError(
                    "the commit was cancelled while it waited for the synchronous standby, "
                    "so PostgreSQL may not have replicated it; check the standby"
                )
        except BaseException:
            self._server.skip_host(connection)
            self._connections.expire()
            self._connections.drop(connection)
            raise
        self._connections.release(connection)
        return is_swapped, found

    async def _acquire(self) -> Any:
        """Return a connection. If the caller gives up, the attempt goes on, and serves the next caller."""
        attempt = asyncio.ensure_future(asyncio.wait_for(self._connections.acquire(), max(TIMEOUT, self._server.limit)))
        try:
            await asyncio.wait([attempt])  # `shield` would report a late failure to the event loop
        except asyncio.CancelledError:
            attempt.add_done_callback(self._pass_on)
            if self._is_pooled:
                self._borrows_until = monotonic() + _BORROW_SECONDS
                attempt.cancel()
                self._connections.stop_connecting()
            raise
        return attempt.result()

    def _pass_on(self, attempt: asyncio.Future[Any]) -> None:
        if not attempt.cancelled() and attempt.exception() is None:
            self._connections.release(attempt.result())

    async def close(self) -> None:
        await self._connections.close()

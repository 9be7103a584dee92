"""The server behind an address of PostgreSQL: which one of several takes writes, and what its errors mean.

A connection begins with one question: whether the server takes writes, and whether it is the one that was greeted.
Between the two there may be a pooler, such as PgBouncer, which gives each transaction another connection of its own:

* it takes no settings of the session, and so gets none that is needed: see `SESSION`. Where the database's transactions
  are stricter than wanted, each statement is put in a transaction that says its level;
* a statement that was prepared on one connection is unknown on the next, or is somebody else's of the same name. So
  none is kept prepared, which costs a round trip for each statement, unless the address says ``statement_cache_size``.

An address may name several hosts, of which one takes writes, and another one after a fail-over. They are asked in turn,
the one that was right last before the others, each for its share of the time.

References:
    PostgreSQL documentation, "PostgreSQL Error Codes"; "Synchronous Replication".
    PgBouncer's documentation, "ignore_startup_parameters", "max_prepared_statements".
"""

from __future__ import annotations

import asyncio
import enum
import math
import os
from typing import Any, cast

import asyncpg

from ringcast.errors import ConfigError

from .postgresql_address import PostgreSQLAddress

__all__ = ["FAILURES", "SILENCE", "PostgreSQLServer", "Verdict", "verdict"]

_asyncpg = cast("Any", asyncpg)  # it has no types
ServerError: type[Exception] = _asyncpg.PostgresError
"""What the server says of a statement, or of itself."""

# The last one: a statement meets the server's word that it shuts down, which the driver has not read to its end.
AWAY: tuple[type[Exception], ...] = (_asyncpg.InterfaceError, OSError, TimeoutError, _asyncpg.InternalClientError)
"""What the driver raises when the server does not answer, or not as it should."""
FAILURES: tuple[type[Exception], ...] = (ServerError, *AWAY)
"""All that can end a statement."""

SILENCE = 10.0
"""Seconds that the server may take for one statement, or to let a connection begin."""

SESSION = {
    # What compare-and-set needs. In stricter levels, transactions that share no row but a page are refused.
    "default_transaction_isolation": "read committed",
    # The time limits here are ours; a role's shorter ones would refuse what only waits for its turn.
    "statement_timeout": str(int(SILENCE * 1000)),
    "lock_timeout": "0",
    "client_min_messages": "warning",  # see `_Connection`
}
"""Settings of a session that save trouble. Nothing that is promised depends on them, for a pooler passes none on."""

POOLED = 1.0, 5.0
"""Seconds without use, and altogether, for a connection to a pooler. It may have few for all nodes, and give each to
one client for as long as that is connected: who keeps one keeps the others out."""

_KEPT = 100
"""Prepared statements that a connection keeps: more than there are."""

_GREETING = """SELECT pg_backend_pid() AS pid, current_setting('transaction_read_only') = 'on' AS is_read_only,
    current_setting('transaction_isolation') <> 'read committed' AS is_strict"""

# The driver asks for what arrays are when it first meets them, in several statements, and has the server compile none
# of them. A pooler may give each another connection; then they take a hundred times as long, unless in one transaction.
_TYPES = "SELECT $1::text[], $2::bytea[], $3::bigint[], $4::integer[], $5::float8[]"


class Verdict(enum.Enum):
    """What an error says of a statement, which was a transaction of its own."""

    REFUSED = "refused"
    """It was not done, for what it says."""
    AGAIN = "again"
    """It was not done, and may be if it is said again."""
    ELSEWHERE = "elsewhere"
    """It was not done, and will not be on this connection."""
    LOST = "lost"
    """It may have been done; the connection is over."""


def verdict(error: Exception) -> Verdict:
    """Return what an error that ended a statement says of it."""
    if isinstance(error, ValueError):  # the driver's own word, before it has sent anything
        return Verdict.REFUSED
    if not isinstance(error, ServerError):
        return Verdict.LOST
    said: Any = error
    state = str(said.sqlstate)
    if state in ("25006", "26000", "42P05", "25P02"):  # read-only; no such prepared statement; there is one already
        return Verdict.ELSEWHERE
    if state in ("40001", "40P01", "55P03", "57014"):  # serialization; deadlock; limits of time for locks, statements
        return Verdict.AGAIN
    # One that shuts down says so of statements that it may have committed. 40003 is "completion unknown".
    if state[:2] in ("57", "08") or state == "40003" or said.severity_en in ("FATAL", "PANIC"):
        return Verdict.LOST
    return Verdict.REFUSED


class _Connection(asyncpg.Connection):  # type: ignore[misc]
    """A connection that notices when the server does not wait for its standby any more.

    Who cancels a commit that waits for a synchronous standby, by hand or with the server's own tools, ends the waiting
    and not the commit: the server says that it is done, and warns that the standby may not have it.
    """

    is_unsure = False
    """Whether that has happened to the last statement."""
    is_strict = False
    """Whether its transactions are stricter than what compare-and-set needs, so that others get in the way."""
    place = 0
    """Which host of the address it leads to."""
    idle, lasts = 120.0, math.inf
    """Seconds without use, and altogether, after which it is closed. What stands between forgets idle ones, too."""

    def hear(self, _: object, message: Any) -> None:
        """Take a notice of the server."""
        if message.server_source_function == "SyncRepWaitForLSN":  # the text is in the server's language
            self.is_unsure = True


class PostgreSQLServer:
    """Makes connections to the server that takes writes."""

    def __init__(self, address: PostgreSQLAddress) -> None:
        """Mean the servers of an address."""
        self.address = address
        self._first = 0
        """Which host was right the last time."""
        self._takes_settings = True
        self._cache = address.cache
        """Prepared statements to keep; None until it is known whether there is a pooler."""
        self._begin_within = address.begin_within or (SILENCE if len(address.places) == 1 else SILENCE / 2)
        self.limit = self._begin_within * len(address.places) + 1.0
        """Seconds that `connect` may take."""

    async def connect(self) -> Any:
        """Return a new connection to a server that takes writes.

        Raises:
            ConfigError: If the address has a setting that the server does not take.
            ServerError: If it refuses.
            InterfaceError: If there is none; or one of `FAILURES`.
        """
        places = self.address.places
        for name, path in self.address.files.items():
            if not os.access(path, os.R_OK):  # the driver does not say which one
                raise ConfigError(f"{self.address.name}: {name}={path}: there is no such file, or it cannot be read")
        order = [*range(self._first, len(places)), *range(self._first)]
        refusals: list[Exception] = []
        for number in order:
            try:
                async with asyncio.timeout(self._begin_within):
                    connection = await self._begin(places[number])
            except FAILURES as error:
                refusals.append(error)
            else:
                self._first = connection.place = number
                return connection
        if len(refusals) == 1:
            raise refusals[0]
        raise _asyncpg.InterfaceError(f"none of its hosts takes writes: {_texts(refusals)}")

    def pass_over(self, connection: Any) -> None:
        """Ask another host first from now on: this one was silent, as one is whose standby has taken its place."""
        if connection.place == self._first:
            self._first = (self._first + 1) % len(self.address.places)

    def mistrust(self) -> None:
        """Keep no statement prepared from now on: a connection did not know its own."""
        if self.address.cache is None:
            self._cache = 0

    async def _begin(self, place: tuple[str, int] | None) -> Any:
        """Begin a connection to one host, with what it takes."""
        connection = await self._greet(place)
        if self._cache is None:  # the first one was asked without any prepared statement
            self._cache = _KEPT if connection.is_direct else 0
            if connection.is_direct:
                await connection.close()
                connection = await self._greet(place)
        if self._cache and self.address.cache is None and not connection.is_direct:
            self._cache = 0
            await connection.close()
            connection = await self._greet(place)
        return connection

    async def _greet(self, place: tuple[str, int] | None) -> Any:
        connection = await self._dial(place)
        try:
            row = await connection.fetchrow(_GREETING)
            if row["is_read_only"]:
                raise _asyncpg.InterfaceError(
                    "this server takes no writes: it is a standby, or default_transaction_read_only is on"
                )
            connection.is_strict = row["is_strict"]
            connection.is_direct = row["pid"] == connection.get_server_pid()
            if not connection.is_direct:
                connection.idle, connection.lasts = POOLED
                async with connection.transaction():
                    await connection.prepare(_TYPES, name="")
            connection.add_log_listener(connection.hear)
        except BaseException:
            connection.terminate()
            raise
        return connection

    async def _dial(self, place: tuple[str, int] | None) -> Any:
        if self._takes_settings:
            try:
                return await self._connect(place, SESSION)
            except ServerError as error:
                if not _is_of_a_setting(error):
                    raise
        try:
            connection = await self._connect(place, {})
        except ServerError as error:
            if _is_of_a_setting(error) and self.address.settings:
                names = ", ".join(self.address.settings)
                raise ConfigError(
                    f"{self.address.name}: the server, or a pooler before it, does not take a parameter of the address "
                    f"({names}): {error}. Leave it out, or set it for the role: ALTER ROLE … SET …"
                ) from None
            raise
        self._takes_settings = False
        return connection

    async def _connect(self, place: tuple[str, int] | None, settings: dict[str, str]) -> Any:
        host, port = place or (None, None)
        try:
            return await _asyncpg.connect(
                **self.address.driver,
                host=host,
                port=port,
                timeout=self._begin_within,
                command_timeout=SILENCE,
                statement_cache_size=self._cache or 0,
                target_session_attrs="any",  # a pooler may still say what the server before a fail-over was
                server_settings={"application_name": "ringcast", **settings, **self.address.settings},
                connection_class=_Connection,
            )
        except ValueError as error:  # the driver's own, before it has asked anybody
            raise ConfigError(f"{self.address.name}: {error}") from None


def _is_of_a_setting(error: Exception) -> bool:
    """Whether a connection was refused for its settings: unknown, of a wrong value, not allowed, or to a pooler."""
    return str(cast("Any", error).sqlstate) in ("08P01", "42704", "22023", "42501", "55P02")


def _texts(errors: list[Exception]) -> str:
    return "; ".join(dict.fromkeys(str(error) or type(error).__name__ for error in errors))

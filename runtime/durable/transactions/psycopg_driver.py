"""The driver for an ``AsyncConnectionPool`` of psycopg. The handler gets one of its connections."""

import contextlib
import copy
import functools
import re
import socket
from collections.abc import Sequence
from typing import Any, cast

import psycopg
from psycopg.pq import PGconn, TransactionStatus
from psycopg.rows import tuple_row

from .drivers import TransactionDriver, early_commit_error, idle_limit


def in_psycopg_style(statement: str, parameters: Sequence[Any]) -> tuple[str, dict[str, Any]]:
    """Return a statement that has the placeholders ``$1``, ``$2``, …, and its parameters, as psycopg takes them."""
    # psycopg sends a list as an array, but a tuple as a record.
    values = (list[Any](cast("Any", value)) if isinstance(value, tuple) else value for value in parameters)
    return _with_names(statement), {f"p{number}": value for number, value in enumerate(values, 1)}


@functools.lru_cache(100)
def _with_names(statement: str) -> str:
    return re.sub(r"\$(\d+)", r"%(p\1)s", statement.replace("%", "%%"))


class PsycopgLink:
    """The `Link` of a connection of psycopg, also one that SQLAlchemy uses."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._is_cut = False

    @property
    def is_closed(self) -> bool:
        return self._is_cut or bool(self._connection.closed)

    @property
    def has_left_transaction(self) -> bool:
        return not self.is_closed and self._connection.pgconn.transaction_status == TransactionStatus.IDLE

    @property
    def may_be_waiting(self) -> bool:
        return not self.is_closed and self._connection.pgconn.transaction_status == TransactionStatus.ACTIVE

    @property
    def server_version(self) -> int:
        return int(self._connection.pgconn.server_version) // 10_000

    def disconnect(self) -> None:
        if self.is_closed:
            return
        self._is_cut = True
        # The socket is shut down and not closed: the event loop may be waiting on it, and libpq owns it.
        with contextlib.suppress(OSError):
            borrowed = socket.socket(fileno=self._connection.fileno())
            try:
                borrowed.shutdown(socket.SHUT_RDWR)
            finally:
                borrowed.detach()


def _second_handle(connection: Any) -> Any:
    """Return another object of the connection's class for the same socket."""
    _ = connection.adapters  # made on first use, and both objects should share them
    handle = copy.copy(connection)

    async def hang_up() -> None:
        connection.pgconn.finish()

    handle.close = hang_up  # with ``close_returns``, the usual method would put this object into the pool
    return handle


@functools.cache
def _closed_pgconn() -> Any:
    """Return a connection of libpq that is closed. Its address does not parse, so it has never had a socket."""
    pgconn = PGconn.connect_start(b"closed")
    pgconn.finish()
    return pgconn


class PsycopgDriver(TransactionDriver):
    """A transaction on a connection of psycopg's pool.

    The handler gets a copy of the pool's connection object, so that libraries which check its class accept it. Two
    attributes of the copy hide its methods ``commit`` and ``rollback``. After the turn it loses its socket, so that
    code which has kept it cannot write in the transaction of whoever has the connection next.
    """

    def __init__(self, pool: Any) -> None:
        self.pool = pool
        self._pooled: Any = None
        self._real_commit: Any = None
        self._real_rollback: Any = None

    async def connect(self) -> None:
        self._pooled = await self.pool.getconn()
        self.session = _second_handle(self._pooled)
        self.link = PsycopgLink(self.session)
        self._real_commit = self.session.commit
        self._real_rollback = self.session.rollback

    async def begin(self, idle_seconds: float) -> None:
        connection = self.session

        async def start() -> None:
            if connection.autocommit:  # otherwise psycopg begins by itself
                await connection.execute("BEGIN", prepare=False)
            await connection.execute(idle_limit(idle_seconds), prepare=False)

        async def refuse_commit() -> None:
            raise early_commit_error()

        async def roll_back_and_start_again() -> None:
            await self._real_rollback()
            await start()
            self.transactions_begun += 1

        await start()
        connection.commit = refuse_commit
        connection.rollback = roll_back_and_start_again

    async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
        # The pool may have other classes of rows and cursors. One with a ClientCursor wants nothing prepared.
        prepare = None if self.session.cursor_factory is psycopg.AsyncCursor else False
        text, named = in_psycopg_style(statement, parameters)
        async with psycopg.AsyncCursor(self.session, row_factory=tuple_row) as cursor:
            await cursor.execute(cast("Any", text), named, prepare=prepare)
            row = await cursor.fetchone()
        return None if row is None else row[0]

    async def commit(self) -> None:
        await self._real_commit()

    async def close(self) -> None:
        handle = self.session
        if handle is None:
            return
        try:
            if self.is_disconnected:
                await handle.close()
            else:
                await self._real_rollback()  # sends nothing after a commit
        except BaseException:
            await handle.close()
            raise
        finally:
            self.link = None  # from here on it may be somebody else's, and must not be cut
            handle.pgconn = _closed_pgconn()
            attributes: dict[str, Any] = handle.__dict__
            for name in ("close", "commit", "rollback"):
                attributes.pop(name, None)
            await self.pool.putconn(self._pooled)

"""The driver for a pool of asyncpg. The handler gets one of its connections."""

import contextlib
from collections.abc import Callable, Sequence
from typing import Any, cast

import asyncpg

from .drivers import TransactionDriver, idle_limit

# A pool takes back a connection that has ended, and from then on each of its methods raises this.
_Released: type[Exception] = cast("Any", asyncpg).InterfaceError


class AsyncpgLink:
    """The `Link` of a connection of asyncpg, also one that SQLAlchemy uses."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    @property
    def is_closed(self) -> bool:
        try:
            return bool(self._connection.is_closed())
        except _Released:
            return True

    @property
    def has_left_transaction(self) -> bool:
        return not self.is_closed and not self._connection.is_in_transaction()

    @property
    def may_be_waiting(self) -> bool:
        return not self.is_closed and not self.has_left_transaction  # asyncpg also listens between statements

    @property
    def server_version(self) -> int:
        return int(self._connection.get_server_version().major)

    def disconnect(self) -> None:
        with contextlib.suppress(_Released):
            self._connection.terminate()


class AsyncpgDriver(TransactionDriver):
    """A transaction on a connection of an ``asyncpg.Pool``, which has no ``commit`` that could be called early."""

    def __init__(self, pool: Any) -> None:
        self.pool = pool
        self._transaction: Any = None
        """None unless a rollback is still owed."""
        self._query_logger: Callable[[Any], None] | None = None

    async def connect(self) -> None:
        self.session = await self.pool.acquire()
        self.link = AsyncpgLink(self.session)

    async def begin(self, idle_seconds: float) -> None:
        # Only if asyncpg knows of the transaction does it make savepoints of the handler's own blocks.
        transaction = self.session.transaction()
        await transaction.start()
        self._transaction = transaction
        await self.session.execute(idle_limit(idle_seconds))

    def watch_statements(self, listener: Callable[[str], None]) -> None:
        self._query_logger = lambda logged: listener(logged.query)
        self.session.add_query_logger(self._query_logger)

    async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
        return await self.session.fetchval(statement, *parameters)

    async def commit(self) -> None:
        transaction = self._transaction
        self._transaction = None
        await transaction.commit()

    async def close(self) -> None:
        if self.session is None:
            return
        try:
            if self._query_logger is not None and not self.is_disconnected:
                self.session.remove_query_logger(self._query_logger)
            if self._transaction is not None and not self.is_disconnected:
                await self._transaction.rollback()
        except BaseException:
            self.disconnect()
            raise
        finally:
            await self.pool.release(self.session)

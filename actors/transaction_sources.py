"""The types that `Context.transaction` takes. They describe the libraries' classes, so that none need be installed."""

from collections.abc import Awaitable
from typing import Protocol


class Session(Protocol):
    """An ``AsyncSession`` of SQLAlchemy, or a test's fake of one."""

    def commit(self) -> Awaitable[object]: ...
    def close(self) -> Awaitable[object]: ...


class AsyncpgPool[Connection](Protocol):
    """An ``asyncpg.Pool``."""

    def acquire(self) -> Awaitable[Connection]: ...


class PsycopgPool[Connection](Protocol):
    """An ``AsyncConnectionPool`` of psycopg."""

    def getconn(self) -> Awaitable[Connection]: ...

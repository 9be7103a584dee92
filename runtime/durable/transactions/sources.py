"""Recognizes the libraries that an application brings: their pools, and their errors. It imports none by itself."""

import sys
from typing import Any, cast

from ringcast.errors import ConfigError

from .drivers import CallableDriver, TransactionDriver

_LIBRARIES = frozenset({"asyncpg", "psycopg", "psycopg_pool", "sqlalchemy"})


def _is_instance(value: object, module: str, name: str) -> bool:
    """Return whether a value is of a library's class. It cannot be if nobody has imported that library."""
    cls = getattr(sys.modules.get(module), name, None)
    return cls is not None and isinstance(value, cls)


def driver_for(source: Any, *, needs_sql: bool) -> TransactionDriver:
    """Return a driver for a new transaction from a source. It has no connection yet.

    Args:
        source: The argument of `Context.transaction`.
        needs_sql: Whether the store's write runs on the connection. If not, a fake will do.

    Raises:
        ConfigError: If the source cannot give such a transaction.
    """
    if _is_instance(source, "sqlalchemy.ext.asyncio", "async_sessionmaker"):
        from .sqlalchemy_driver import driver_for_sessionmaker

        return driver_for_sessionmaker(source, needs_sql=needs_sql)
    if _is_instance(source, "asyncpg", "Pool"):
        from .asyncpg_driver import AsyncpgDriver

        return AsyncpgDriver(source)
    if _is_instance(source, "psycopg_pool", "AsyncConnectionPool"):
        from .psycopg_driver import PsycopgDriver

        return PsycopgDriver(source)
    if callable(source) and not needs_sql and not _is_instance(source, "sqlalchemy.orm", "sessionmaker"):
        return CallableDriver(source)
    raise ConfigError(
        f"context.transaction() takes an async_sessionmaker of SQLAlchemy, an asyncpg.Pool or an AsyncConnectionPool "
        f"of psycopg, not a {type(source).__qualname__}. With the memory store it also takes any callable whose "
        f"result has the async methods commit and close"
    )


def is_database_error(error: BaseException) -> bool:
    """Return whether an error comes from one of the libraries."""
    return any(cls.__module__.partition(".")[0] in _LIBRARIES for cls in type(error).__mro__)


def is_pool_timeout(error: BaseException) -> bool:
    """Return whether a pool has had no connection to give."""
    return (
        _is_instance(error, "sqlalchemy.exc", "TimeoutError")
        or _is_instance(error, "psycopg_pool", "PoolTimeout")
        or _is_instance(error, "psycopg_pool", "TooManyRequests")
    )


def is_failure_to_connect(error: BaseException) -> bool:
    """Return whether an error in the making of a connection says that the server is out of reach."""
    error = original(error)
    # psycopg has one class and no code for all such errors, so a wrong password is among them.
    return isinstance(error, OSError) or _is_instance(error, "psycopg", "OperationalError")


def original(error: BaseException) -> BaseException:
    """Return the driver's error inside one of SQLAlchemy, whose text would also show the statement's parameters."""
    if _is_instance(error, "sqlalchemy.exc", "StatementError"):
        return cast("Any", error).orig or error
    return error


def sqlstate_of(error: BaseException) -> str:
    """Return the server's code for an error, or an empty string."""
    return getattr(original(error), "sqlstate", None) or ""


def sqlstate_of_disconnection(error: BaseException) -> str:
    """Return the code with which the server has hung up, if asyncpg has kept it as the cause of an error."""
    error = original(error)
    for candidate in (error, error.__cause__):  # SQLAlchemy wraps the errors of asyncpg twice.
        if candidate is not None and _is_instance(candidate, "asyncpg", "ConnectionDoesNotExistError"):
            return getattr(candidate.__cause__, "sqlstate", None) or ""
    return ""

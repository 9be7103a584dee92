"""`TransactionDriver`: the port to the library of an application's transaction, and the driver for fakes."""

import abc
import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from ringcast.errors import ConfigError

from ...stores.transactions import idle_milliseconds


def idle_limit(seconds: float) -> str:
    """Return the statement after which the server rolls back a transaction whose client is silent for so long.

    It is no query, so ``SET TRANSACTION ISOLATION LEVEL`` may still follow it.
    """
    return f"SET LOCAL idle_in_transaction_session_timeout = {idle_milliseconds(seconds)}"


def early_commit_error() -> RuntimeError:
    """Return the error for a handler that commits its session itself."""
    return RuntimeError(
        "commit() was called on the session of context.transaction(), which commits with the actor's state when the "
        "handler has ended. Leave the call out; to get generated keys, use flush()"
    )


class RawConnection(Protocol):
    """The lowest level of a connection, which can be looked at and cut while a statement runs on it."""

    @property
    def is_closed(self) -> bool: ...

    @property
    def has_left_transaction(self) -> bool: ...

    @property
    def may_be_waiting(self) -> bool: ...

    @property
    def server_version(self) -> int:
        """The major version of PostgreSQL."""
        ...

    def disconnect(self) -> None: ...


class TransactionDriver(abc.ABC):
    """One transaction, on one connection of the application's pool."""

    pool: Any = None
    """What the connection comes from. Several sources may share it."""
    session: Any = None
    """What the handler gets, once `begin` has returned."""
    link: RawConnection | None = None
    """None while it has no connection. A fake never has one."""
    transactions_begun = 0
    """Grows whenever the session begins again after a rollback."""

    @abc.abstractmethod
    async def connect(self) -> None:
        """Take a connection from the pool."""

    async def begin(self, idle_seconds: float) -> None:  # noqa: B027 - a fake has nothing to begin
        """Begin the transaction under `idle_limit`, and guard the session against an early commit.

        Raises:
            ConfigError: If the connection commits each statement by itself.
        """

    def watch_statements(self, listener: Callable[[str], None]) -> None:  # noqa: B027 - only asyncpg needs it
        """Pass on the text of each further statement, if the library hides why the server ends a connection."""

    async def flush(self) -> None:  # noqa: B027 - only an ORM holds statements back
        """Send the statements that the session still holds back."""

    async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
        """Run a statement with the placeholders ``$1``, ``$2``, …. Return its first value, or None for no row."""
        raise AssertionError("a store that writes by SQL gets a driver with a connection")

    @abc.abstractmethod
    async def commit(self) -> None:
        """Commit the transaction."""

    @abc.abstractmethod
    async def close(self) -> None:
        """Roll back unless it has committed, and return the connection. It works after any step has failed."""

    def disconnect(self) -> None:
        """Cut the connection without a word to the server, so that a statement that waits for an answer fails."""
        if self.link is not None:
            self.link.disconnect()

    @property
    def is_disconnected(self) -> bool:
        """Whether the connection has ended."""
        return self.link is not None and self.link.is_closed

    @property
    def has_left_transaction(self) -> bool:
        """Whether the connection is alive and outside any transaction, as after a ``COMMIT`` in the handler's SQL."""
        return self.link is not None and self.link.has_left_transaction

    @property
    def is_in_transaction(self) -> bool:
        """Whether the connection is alive and inside a transaction."""
        return self.link is not None and not self.link.is_closed and not self.link.has_left_transaction

    @property
    def may_be_waiting(self) -> bool:
        """Whether the library is listening to the server, and so would have noticed the end of the transaction."""
        return self.link is not None and self.link.may_be_waiting


class CallableDriver(TransactionDriver):
    """The driver of any session with async ``commit`` and ``close``. Only the memory store can use it."""

    def __init__(self, make_session: Callable[[], Any]) -> None:
        self._make_session = make_session
        # Each use of a bound method or a partial makes a new object.
        self.pool = make_session.func if isinstance(make_session, partial) else make_session
        self.pool = getattr(self.pool, "__self__", self.pool)
        self._real_commit: Any = None
        self._may_commit = False

    async def connect(self) -> None:
        session = self._make_session()
        if inspect.isawaitable(session):
            session = await session
        if not (callable(getattr(session, "commit", None)) and callable(getattr(session, "close", None))):
            raise ConfigError(
                f"context.transaction(): its source has returned a {type(session).__qualname__}, which lacks the async "
                f"methods commit and close"
            )
        self.session = session

    async def begin(self, idle_seconds: float) -> None:
        # A test should fail where production would. But a session with __slots__ cannot be guarded.
        if hasattr(self.session, "__dict__"):
            self._real_commit = self.session.commit
            vars(self.session)["commit"] = self._guarded_commit  # a frozen dataclass refuses an assignment

    async def _guarded_commit(self) -> None:
        if not self._may_commit:
            raise early_commit_error()
        await self._real_commit()

    async def commit(self) -> None:
        self._may_commit = True
        await self.session.commit()  # `send` may have put a hook around the guard

    async def close(self) -> None:
        if self.session is None:
            return
        # The source may return the same session for a later turn.
        self._may_commit = True
        if self.session.commit == self._guarded_commit:
            vars(self.session)["commit"] = self._real_commit
        await self.session.close()

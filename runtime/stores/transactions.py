"""The port of a store whose write can commit in one transaction with an application's own rows.

Such a write is never repeated. On any other connection it would save the state without the rows. If the answer to its
``COMMIT`` is lost, `TransactionStore.read_when_unlocked` finds out what has become of it.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol, cast

from ringcast.errors import ConfigError

from .interfaces import Store, Write
from .opting_in import not_own, unfitted


def idle_milliseconds(seconds: float) -> int:
    """Return the value of ``idle_in_transaction_session_timeout`` for a time. It is never 0, which means no limit."""
    return math.ceil(min(seconds * 1000, 2**31 - 1))


class RowVersion(NamedTuple):
    """A row's version, and the id of its last write. That is None if it was never written."""

    ver: int
    op_id: bytes | None


class OpenTransaction(Protocol):
    """A transaction of the application, which has all its rows and has not committed."""

    @property
    def idle_seconds(self) -> float:
        """How long the server may wait for the next statement after the write, before it rolls back."""
        ...

    async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
        """Run a statement with the placeholders ``$1``, ``$2``, …. Return its first value, or None for no row."""
        ...

    async def commit_transaction(self) -> None:
        """Commit the transaction."""
        ...


class TransactionStore(Store, Protocol):
    """A store that can write inside an `OpenTransaction`: PostgreSQL, and for tests the memory store."""

    writes_by_sql: bool
    """Whether `write_and_commit` needs a connection to the store's own database, or only calls ``commit``."""

    async def prepare_transactions(self) -> None:
        """Read what `write_and_commit` needs, so that it does not wait for one connection while it holds another.

        Raises:
            StoreError: If the store is unavailable.
        """
        ...

    async def write_and_commit(self, write: Write, transaction: OpenTransaction) -> bool:
        """Make a write in the transaction, and commit both. No claim of the row can come in between.

        Errors of the transaction pass unchanged.

        Returns:
            False if the row was not found with the write's version. The transaction is then still open.
        """
        ...

    async def read_when_unlocked(self, id: str) -> RowVersion | None:
        """Wait until no transaction holds a row, and then read it. Return None if it is missing.

        Raises:
            StoreError: If the store is unavailable, or the wait took too long.
        """
        ...

    async def open_transactions(self, idle_seconds: float) -> dict[str, float | None]:
        """Return the ids of the database's open transactions, each with its age in seconds, or None if that is hidden.

        One that has waited for the rest of a request for over `idle_seconds` is left out.

        Raises:
            StoreError: If the store is unavailable.
        """
        ...


def with_transactions(store: Store) -> TransactionStore:
    """Return the store, or raise `ConfigError` if it cannot commit with an application's transaction.

    A wrapper does not count: the write would bypass its ``write``, which may change what is stored.
    """
    if not_own(store, ["write_and_commit"]) or not hasattr(type(store), "write_and_commit"):
        raise ConfigError(
            f"context.transaction() needs the store to be in the application's own PostgreSQL database, or in a test "
            f"the memory store, and not inside a wrapper. This node has {store.name} "
            f"({type(unfitted(store)).__qualname__}). Give it Node(store='postgresql://…'), or commit the rows "
            f"yourself with context.message_id in a unique column"
        )
    return cast("TransactionStore", store)

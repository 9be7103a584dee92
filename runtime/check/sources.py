"""Finds the way to read a node's store without opening it as a node does, which would create tables and register."""

from typing import TYPE_CHECKING

from ringcast.errors import ConfigError

from ..stores.address import StoreKind, file_of, kind_of

if TYPE_CHECKING:
    from ..stores import Store
    from ..stores.transfer import TransferSource


def source_of(store: Store) -> TransferSource:
    """Return a reader of an unopened store. Drivers are imported only when needed.

    Raises:
        ConfigError: If the store is in memory, or is one of the application's own.
    """
    name: str = getattr(store, "name", type(store).__name__)
    address: str | None = getattr(store, "_address", None)
    kind = kind_of(name)
    if kind is StoreKind.SQLITE and str(file_of(name)) != ":memory:":
        from ..stores.sqlite.transfer import SQLiteReader

        return SQLiteReader(file_of(name))
    if kind is StoreKind.POSTGRESQL and address is not None:
        from ..stores.postgresql.transfer import PostgreSQLReader

        return PostgreSQLReader(address)
    if kind is StoreKind.REDIS and address is not None:
        from ..stores.redis.reader import RedisReader

        return RedisReader(address, name)
    raise ConfigError(
        f"the store {name} cannot be read from outside a node: name an SQLite, PostgreSQL or Redis store with --store, "
        f"or a backup with --backup"
    )

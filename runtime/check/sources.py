"""Finds the way to read a node's store without opening it as a node does, which would create tables and register."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from ringcast.errors import ConfigError

if TYPE_CHECKING:
    from ..stores import Store
    from ..stores.transfer import TransferSource

_SQLITE = "sqlite:///"


def source_of(store: Store) -> TransferSource:
    """Return a reader of an unopened store. Drivers are imported only when needed.

    Raises:
        ConfigError: If the store is in memory, or is one of the application's own.
    """
    name: str = getattr(store, "name", type(store).__name__)
    address: str | None = getattr(store, "_address", None)
    if name.startswith(_SQLITE) and name != f"{_SQLITE}:memory:":
        from ..stores.sqlite.transfer import SQLiteReader

        return SQLiteReader(Path(name.removeprefix(_SQLITE)))
    if name.startswith("postgresql:") and address is not None:
        from ..stores.postgresql.transfer import PostgreSQLTransfer

        return PostgreSQLTransfer(address)
    if name.startswith(("redis:", "rediss:", "unix:")) and address is not None:
        from ..stores.redis.reader import RedisReader

        return RedisReader(address, name)
    raise ConfigError(
        f"the store {name} cannot be read from outside a node: name an SQLite, PostgreSQL or Redis store with --store, "
        f"or a backup with --backup"
    )

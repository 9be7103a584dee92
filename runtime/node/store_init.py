"""`init_store`: prepares a store as the first node would, without starting one."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, cast

from ringcast.errors import ConfigError

from ..durable.access.release_mark import check_release
from ..durable.enqueue.feature import enqueued_in, function_limits
from ..stores import Store
from ..stores.address import StoreKind, kind_of
from ..stores.memory_enqueued import MemoryEnqueued
from .config_variable import config_from_environment
from .store_option import store_option

if TYPE_CHECKING:
    from ..stores.postgresql.store import PostgreSQLStore


def init_store(address: str) -> bool:
    """Create a store's tables without starting a node, and return whether the store is new.

    Call it from a migration, or when you set up a test database. It blocks, and commits on a connection of its own. It
    is safe to repeat, even while nodes are running.

    On PostgreSQL it also creates or updates the function ``ringcast_send``, and revokes it from ``PUBLIC``. Grants to
    individual roles are kept. Unlike a node, it makes a store in a database that has one in another schema.

    Args:
        address: The address that you give to ``Node(store=…)``.

    Raises:
        ConfigError: If the address is invalid.
        StoreError: If the store is unavailable, or the role lacks a privilege.
    """
    if not isinstance(address, str):
        raise ConfigError(f"init_store takes the address of a store as a string, not a {type(address).__qualname__}")
    # The calling thread may already run an event loop, as it does under Alembic's async template.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(lambda: asyncio.run(initialize(unopened_store(address)))).result()


def unopened_store(address: str | None, cluster: str = "") -> Store:
    """Return the store that a node on this machine would use. None stands for the cluster's default store."""
    found = store_option(address, cluster, is_local=True)
    store = found() if callable(found) else found
    if store.name in ("memory:", "sqlite:///:memory:"):
        raise ConfigError(f"{store.name} exists only inside a node: name an SQLite, PostgreSQL or Redis store")
    return store


async def initialize(store: Store) -> bool:
    """Open a store, create what applications need in it, and close it. Return whether it is new."""
    if kind_of(store.name) is StoreKind.POSTGRESQL:
        cast("PostgreSQLStore", store)._may_add_store = True  # Unlike a node, the caller has asked for a store here.
    try:
        await store.open()
        await check_release(store)  # An older release would replace the function with its own.
        enqueued = enqueued_in(store)
        if enqueued is not None and not isinstance(enqueued, MemoryEnqueued):
            # A node writes its `max_state_bytes` into the function. That may be set in code, which is unknown here.
            max_bytes = await enqueued.argument_limit() or config_from_environment().max_state_bytes
            await enqueued.create_function(function_limits(max_bytes))
            await enqueued.revoke_from_public()
        return bool(getattr(store, "is_new", False))
    finally:
        await store.close()

"""Connections to Redis, handed out in the order in which callers ask."""

from __future__ import annotations

import asyncio
from typing import Any


class FairPool:
    """A queue in front of the driver's blocking pool, with that pool's size and timeout.

    The driver gives a free connection to whoever asks next, which is often the task that has just released it. Under
    load, a waiting caller would be overtaken until it timed out.
    """

    def __init__(self, pool: Any) -> None:
        """Wrap a `BlockingConnectionPool` that nothing else uses."""
        self._pool = pool
        self._free = asyncio.Semaphore(pool.max_connections)
        self._taken: dict[Any, asyncio.Semaphore] = {}
        """The semaphore that each connection in use has acquired. A command can outlast `aclose`."""

    async def get_connection(self) -> Any:
        """Return a connection, which the caller must pass to `release`.

        Raises:
            TimeoutError: If none became free in time.
        """
        free, seconds = self._free, float(self._pool.timeout)
        try:
            async with asyncio.timeout(seconds if free.locked() else None):
                await free.acquire()
        except TimeoutError:
            raise TimeoutError(
                f"No connection available within {seconds:g} s: the server is slow, or this node has too many calls "
                f"under way for max_connections={self._pool.max_connections}"
            ) from None
        try:
            connection = await self._pool.get_connection()
        except BaseException:
            free.release()
            raise
        self._taken[connection] = free
        return connection

    async def release(self, connection: Any) -> None:
        """Pass a connection on to the caller that has waited longest."""
        free = self._taken.pop(connection)
        try:
            await self._pool.release(connection)
        finally:
            free.release()

    async def aclose(self) -> None:
        """Close all connections. The pool can be used again, on any event loop."""
        self._free = asyncio.Semaphore(self._pool.max_connections)
        await self._pool.aclose()

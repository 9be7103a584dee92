"""Connections to Redis, handed out in the order in which callers ask."""

import asyncio
from contextvars import Context
from typing import Any

from redis.exceptions import AuthenticationError, BusyLoadingError
from redis.exceptions import ConnectionError as RedisConnectionError

from ..connections import PAUSE, SURPLUS_IDLE


class FairPool:
    """A queue in front of the driver's blocking pool, with that pool's size and timeout.

    The driver gives a free connection to whoever asks next, which is often the task that has just released it. Under
    load, a waiting caller would be overtaken until it timed out.

    A server at its limit of clients causes no errors as long as the pool has one connection. And connections that a
    burst has left behind are closed, because other nodes may need their places.
    """

    def __init__(self, pool: Any) -> None:
        """Wrap a `BlockingConnectionPool` that nothing else uses."""
        self._pool = pool
        self._free = asyncio.Semaphore(pool.max_connections)
        self._taken: dict[Any, asyncio.Semaphore] = {}
        """The semaphore that each connection in use has acquired. A command can outlast `aclose`."""
        self._idle: dict[Any, float] = {}
        """The open connections that are not in use, with the time of their release, the latest last."""
        self._sweep: asyncio.Task[None] | None = None

    async def get_connection(self) -> Any:
        """Return a connection, which the caller must pass to `release`.

        Raises:
            TimeoutError: If none became free in time.
        """
        free = self._free
        loop = asyncio.get_running_loop()
        end = loop.time() + float(self._pool.timeout)
        while True:
            await self._wait_for_place(free, end)
            try:
                connection = await self._connected()
            except RedisConnectionError as error:
                is_refusal = isinstance(error, AuthenticationError | BusyLoadingError)
                if is_refusal or loop.time() > end or not (self._taken or self._idle):
                    free.release()
                    raise
                loop.call_later(PAUSE, free.release, context=Context())  # meanwhile the pool is smaller by one
            except BaseException:
                free.release()
                raise
            else:
                self._taken[connection] = free
                return connection

    async def _wait_for_place(self, free: asyncio.Semaphore, end: float) -> None:
        try:
            async with asyncio.timeout_at(end if free.locked() else None):
                await free.acquire()
        except TimeoutError:
            raise TimeoutError(
                f"No connection available within {self._pool.timeout:g} s: the server is slow, or this node has too "
                "many calls under way for its max_connections"
            ) from None

    async def _connected(self) -> Any:
        """Return an open connection if one is idle, and else a new one."""
        if self._idle:
            connection, _ = self._idle.popitem()
            try:
                await self._pool.ensure_connection(connection)
            except BaseException:
                await self._pool.release(connection)
                raise
            return connection
        return await self._pool.get_connection()

    async def release(self, connection: Any) -> None:
        """Pass a connection on to the caller that has waited longest."""
        free = self._taken.pop(connection)
        loop = asyncio.get_running_loop()
        try:
            if free is self._free and connection.is_connected:
                self._idle[connection] = loop.time()
                if len(self._idle) > 1 and self._sweep is None:
                    self._sweep = loop.create_task(self._close_surplus(), context=Context())
            else:
                await self._pool.release(connection)
        finally:
            free.release()

    async def _close_surplus(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            while len(self._idle) > 1:
                connection, since = next(iter(self._idle.items()))
                if (left := since + SURPLUS_IDLE - loop.time()) > 0:
                    await asyncio.sleep(left)
                    continue
                del self._idle[connection]
                try:
                    await connection.disconnect(nowait=True)
                finally:
                    await self._pool.release(connection)
        finally:
            self._sweep = None

    async def aclose(self) -> None:
        """Close all connections. The pool can be used again, on any event loop."""
        self._free = asyncio.Semaphore(self._pool.max_connections)
        if (sweep := self._sweep) is not None:
            sweep.cancel()
            await asyncio.wait([sweep])
        idle = self._idle
        self._idle = {}
        self._sweep = None
        for connection in idle:
            await self._pool.release(connection)
        await self._pool.aclose()

"""The functions that `isolation` runs in other processes. Those import only this module."""

import contextlib
import functools
import os
from collections.abc import AsyncGenerator
from typing import Any

from ringcast import connect, job, own_node

INSERT = "INSERT INTO numbers VALUES (%s)"

_pool: Any = None


def echo(_: object, value: object) -> object:
    """Return the value."""
    return value


class Asker:
    """Asks an actor from a worker process, through its own node or through a client."""

    def __init__(self, address: str | None, cluster: str) -> None:
        self._client = own_node() if address is None else connect(address, cluster=cluster)

    def ask(self, value: object, count: int) -> None:
        """Have a value echoed `count` times."""
        target = self._client.ref("benchmarks.ObjectOwner", "target")
        for _ in range(count):
            self._client.call(target.echo, value)


def compute(_: object) -> int:
    """Run pure Python for about a tenth of a second."""
    return sum(number * number for number in range(1_500_000))


def hold_gil(_: object) -> int:
    """Stay in one call of C for about half a second."""
    return sum(range(25_000_000))


@contextlib.asynccontextmanager
async def database(address: str) -> AsyncGenerator[None]:
    """Create the table, and let both jobs reach it with the same driver."""
    global _pool
    from psycopg_pool import AsyncConnectionPool

    os.environ["BENCHMARK_DATABASE"] = address
    async with AsyncConnectionPool(address, min_size=10, kwargs={"autocommit": True}, open=False) as _pool:
        async with _pool.connection() as connection:
            await connection.execute("CREATE TABLE numbers (number int)")
        yield


@functools.cache
def _connection() -> Any:
    import psycopg

    return psycopg.connect(os.environ["BENCHMARK_DATABASE"], autocommit=True)


@job(name="benchmarks.insert")
def insert(number: int) -> None:
    """Insert a row from a worker process."""
    _connection().execute(INSERT, [number])


@job(name="benchmarks.insert_async")
async def insert_async(number: int) -> None:
    """Insert a row from the node's event loop."""
    async with _pool.connection() as connection:
        await connection.execute(INSERT, [number])

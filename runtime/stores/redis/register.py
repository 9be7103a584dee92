"""A register in Redis: one key, which the store's count of writes does not cover."""

from functools import partial
from typing import Any

from redis.exceptions import RedisError

from ringcast.errors import NOT_SENT, StoreError

from .scripts import REGISTER, SWAP
from .server import advice
from .shared import SharedConnection


class RedisRegister:
    """A `Register` on a Redis server."""

    is_on_server = True

    def __init__(self, pool: Any, name: str, cluster: str) -> None:
        """Use a pool of the driver that is this register's alone, or a `SharedConnection`. `name` is for errors."""
        self._pool = pool
        self._name = name
        self._key = REGISTER + cluster

    async def swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        pool = self._pool
        send = partial(self._send, ("EVAL", SWAP, "1", self._key, expected or b"", new or b""))
        try:
            is_shared = isinstance(pool, SharedConnection)
            is_swapped, found = await (pool.run(self, send, is_urgent=True) if is_shared else send(pool))
        except (RedisError, OSError) as error:
            why = advice(str(error) or type(error).__name__)
            raise StoreError(f"{self._name}: {why}", certainty=NOT_SENT) from error
        return bool(is_swapped), found or None

    async def _send(self, command: tuple[str | bytes, ...], pool: Any) -> Any:
        connection = await pool.get_connection()
        try:
            await connection.send_command(*command)
            return await connection.read_response()
        except BaseException:  # after a failover, the address may lead to another server
            await connection.disconnect(nowait=True)
            raise
        finally:
            await pool.release(connection)

    async def close(self) -> None:
        await (self._pool.close(self) if isinstance(self._pool, SharedConnection) else self._pool.aclose())

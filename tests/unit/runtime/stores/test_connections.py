"""Connection pools that share a pooler in session mode, in virtual time."""

from __future__ import annotations

import asyncio

from ringcast.runtime.stores.connections import ConnectionPool
from ringcast.runtime.stores.postgresql.server import POOLED, TIMEOUT
from ringcast.runtime.stores.postgresql.store import CONNECTIONS
from ringcast.testing import simulated


class Session:
    """A connection that occupies one of the pooler's slots until it is closed."""

    idle, lifetime = POOLED
    is_direct = False

    def __init__(self, slots: asyncio.Semaphore) -> None:
        self._slots = slots

    def is_closed(self) -> bool:
        return False

    async def close(self) -> None:
        self._slots.release()


@simulated
async def test_busy_nodes_do_not_starve_another_node() -> None:
    slots, clock = asyncio.Semaphore(4), asyncio.get_running_loop().time
    waits: list[float] = []

    async def connect() -> Session:
        await asyncio.wait_for(slots.acquire(), TIMEOUT)
        return Session(slots)

    async def use(pool: ConnectionPool, times: int) -> None:
        for _ in range(times):
            began = clock()
            connection = await pool.acquire()
            waits.append(clock() - began)
            await asyncio.sleep(0.1)
            pool.release(connection)

    pools = [ConnectionPool(connect, CONNECTIONS, TIMEOUT) for _ in range(3)]
    await asyncio.gather(*(use(pool, 1) for pool in pools))
    await asyncio.gather(*(use(pool, 40) for pool in pools for _ in range(CONNECTIONS)))
    assert max(waits) < Session.lifetime + Session.idle
    for pool in pools:
        await pool.close()


@simulated
async def test_closing_cuts_a_connection_that_does_not_close() -> None:
    class Stuck(Session):
        is_cut = False

        async def close(self) -> None:
            await asyncio.Event().wait()

        def terminate(self) -> None:
            self.is_cut = True

    async def connect() -> Stuck:
        return Stuck(asyncio.Semaphore())

    pool = ConnectionPool(connect, CONNECTIONS, TIMEOUT)
    pool.drop(connection := await pool.acquire())
    await asyncio.wait_for(pool.close(), TIMEOUT / 5)
    assert connection.is_cut


@simulated
async def test_a_pool_grows_again_only_after_a_block_without_growth() -> None:
    async def connect() -> Session:
        return Session(asyncio.Semaphore())

    async def use() -> Session:
        connection: Session = await pool.acquire()
        await asyncio.sleep(0.01)
        pool.release(connection)
        return connection

    pool = ConnectionPool(connect, CONNECTIONS, TIMEOUT)
    with pool.without_growth():
        first = await use()
        assert list(await asyncio.gather(use(), use(), use())) == [first] * 3
    assert len(set(await asyncio.gather(use(), use(), use()))) == 3
    await pool.close()

"""More callers than connections to Redis."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import pytest
from redis.asyncio import Redis

from ringcast.errors import NOT_SENT, StoreError
from ringcast.stores import Claim, Store, store_at
from tests.servers import Server
from tests.unit.runtime.stores.conftest import empty

CLAIM = Claim("a", "one", 1, "node")


@asynccontextmanager
async def opened(store: Store) -> AsyncGenerator[Store]:
    await store.open()
    try:
        yield store
    finally:
        await store.close()


def test_callers_take_turns_on_each_loop_that_opens_the_store(redis: Server) -> None:
    store, served = store_at(f"{redis.address}?max_connections=1"), list[int]()

    async def call(caller: int) -> None:
        for _ in range(10):
            await store.claim(CLAIM)
            served.append(caller)

    async def crowd() -> None:
        await empty(redis.address)
        async with opened(store):
            await asyncio.gather(*map(call, range(3)))

    for _ in range(2):
        with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            runner.run(crowd())
    assert served == [0, 1, 2] * 20


async def test_callers_that_give_up_send_nothing_and_keep_no_connection(redis: Server) -> None:
    await empty(redis.address)
    address = f"{redis.address}?max_connections=1&timeout=0.05"
    async with opened(store_at(address)) as store, Redis(host="127.0.0.1", port=redis.port) as admin:
        await admin.client_pause(10_000, all=False)  # pyright: ignore[reportUnknownMemberType]
        first, cancelled, late = (asyncio.create_task(store.claim(CLAIM)) for _ in range(3))
        await asyncio.sleep(0)
        cancelled.cancel()
        with pytest.raises(StoreError, match=r"No connection available within 0\.05 s") as caught:
            await late
        await admin.client_unpause()  # pyright: ignore[reportUnknownMemberType]
        assert caught.value.certainty == NOT_SENT
        assert [claimed and claimed.ver for claimed in (await first, await store.claim(CLAIM))] == [1, 2]

"""More callers than connections to Redis."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections.abc import AsyncGenerator, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any

import pytest
from redis.asyncio import Redis

from ringcast.errors import NOT_SENT, StoreError
from ringcast.runtime.stores.redis import pool as redis_pool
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


@pytest.mark.parametrize("most", [1, 2])
def test_callers_take_turns_on_each_loop_that_opens_the_store(redis: Server, most: int) -> None:
    store, served = store_at(f"{redis.address}?max_connections={most}"), list[int]()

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


async def test_a_caller_keeps_its_turn_if_its_command_ends_before_it_waits(
    redis: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = store_at(f"{redis.address}?max_connections=1")
    served: list[int] = []
    submit = asyncio.run_coroutine_threadsafe
    # On a busy machine, the connection's thread can finish a command before the caller's thread runs again.
    is_late = itertools.cycle([False, False, False, True])

    def submit_and_fall_behind(command: Coroutine[Any, Any, Any], loop: asyncio.AbstractEventLoop) -> Future[Any]:
        result = submit(command, loop)
        if next(is_late):
            result.exception(timeout=10)
        return result

    async def call(caller: int) -> None:
        for _ in range(10):
            await store.claim(CLAIM)
            served.append(caller)

    await empty(redis.address)
    async with opened(store):
        monkeypatch.setattr(asyncio, "run_coroutine_threadsafe", submit_and_fall_behind)
        await asyncio.gather(*map(call, range(3)))
    assert served == [0, 1, 2] * 10


@pytest.mark.parametrize("most", [1, 2])
async def test_callers_that_give_up_send_nothing_and_keep_no_connection(redis: Server, most: int) -> None:
    await empty(redis.address)
    address = f"{redis.address}?max_connections={most}&timeout=0.05"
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


@pytest.mark.parametrize("most", [1, 2, 4])
async def test_max_connections_counts_the_one_of_the_register(redis: Server, most: int) -> None:
    await empty(redis.address)
    admin: Any = Redis(host="127.0.0.1", port=redis.port)
    store: Any = store_at(f"{redis.address}?max_connections={most}&client_name=counted{most}")
    register = store.cluster_register("shop")
    async with admin, opened(store):
        claims = (store.claim(Claim(str(number), "one", 1, "node")) for number in range(50))
        assert all(await asyncio.gather(register.swap(None, b"first"), *claims))
        assert sum(client["name"] == f"counted{most}" for client in await admin.client_list()) == most
    assert await register.swap(b"first", b"second") == (True, b"first")  # it outlasts the store
    await register.close()
    assert "ringcast redis" not in [thread.name for thread in threading.enumerate()]


async def test_on_one_connection_the_register_waits_neither_for_a_blocked_loop_nor_for_the_saves(redis: Server) -> None:
    async def beat() -> int:
        async with admin:
            await admin.ping()
            assert (await register.swap(None, b"first"))[0]
            return len(await admin.keys("*counted*"))

    await empty(redis.address)
    admin: Any = Redis(host="127.0.0.1", port=redis.port)
    store: Any = store_at(f"{redis.address}?max_connections=1&timeout=60")
    register = store.cluster_register("shop")
    async with opened(store):
        claims = asyncio.gather(*(store.claim(Claim(f"counted{n}", "one", 1, "node")) for n in range(1000)))
        await asyncio.sleep(0)
        with ThreadPoolExecutor(1) as thread:
            assert thread.submit(asyncio.run, beat()).result() < 1000
        assert all(await claims)
        await register.close()


async def test_on_one_connection_closing_the_store_cancels_no_caller(redis: Server) -> None:
    await empty(redis.address)
    async with opened(store_at(f"{redis.address}?max_connections=1")) as store:
        claims = asyncio.gather(*(store.claim(CLAIM) for _ in range(20)), return_exceptions=True)
        await asyncio.sleep(0)
    assert not any(isinstance(one, asyncio.CancelledError) for one in await claims)


async def test_callers_wait_at_the_servers_limit_and_idle_connections_go(
    redis: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(redis_pool, "SURPLUS_IDLE", 0.05)
    await empty(redis.address)
    admin: Any = Redis(host="127.0.0.1", port=redis.port)
    async with admin, opened(store_at(redis.address)) as store:
        before = (await admin.info("clients"))["connected_clients"]
        await admin.config_set("maxclients", before + 3)
        try:
            assert all(await asyncio.gather(*(store.claim(Claim(str(n), "one", 1, "node")) for n in range(100))))
        finally:
            await admin.config_set("maxclients", 1000)
        while (await admin.info("clients"))["connected_clients"] > before:
            pass

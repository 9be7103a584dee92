"""What a suspended task waits for."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Coroutine
from typing import Any

from ringcast.interpreter.awaiting import (
    awaited_primitive,
    awaits_event_or_queue,
    awaits_own_tasks,
    futures_behind,
    is_running,
    needs_only,
    suspended_at,
)


@contextlib.asynccontextmanager
async def suspended(coroutine: Coroutine[Any, Any, Any]) -> AsyncGenerator[object]:
    """Run a coroutine up to its first wait, and give the future that it waits for."""
    task = asyncio.create_task(coroutine)
    await asyncio.sleep(0)
    try:
        yield futures_behind(task)[0]
    finally:
        task.cancel()
        await asyncio.wait([task])


async def test_a_gather_needs_its_children() -> None:
    one = asyncio.Future[None]()
    two = asyncio.Future[None]()
    both = asyncio.gather(one, two)
    assert futures_behind(both) == [None, one, two]
    assert needs_only(both, {one, two})
    assert not needs_only(both, {one})
    two.set_result(None)
    assert needs_only(both, {one})
    one.set_result(None)
    await both


async def test_a_wait_is_told_by_the_futures_that_it_was_given() -> None:
    future = asyncio.Future[None]()
    waiting = asyncio.wait([future])
    async with suspended(waiting) as awaited:
        assert awaits_own_tasks(waiting, awaited, {future})
        assert not awaits_own_tasks(waiting, awaited, set[Any]())


async def test_a_queue_is_found_through_an_async_generator() -> None:
    queue = asyncio.Queue[int]()

    async def items() -> AsyncGenerator[int]:
        yield await queue.get()

    async def read() -> None:
        async for _ in generator:
            pass

    generator = items()
    reading = read()
    assert not is_running(generator)
    async with suspended(reading) as awaited:
        assert is_running(generator)
        assert awaited_primitive(reading) is queue
        assert awaits_event_or_queue(reading, awaited, set[Any]())
        assert not awaits_own_tasks(reading, awaited, set[Any]())
        place = suspended_at(reading, suspended.__code__)
        assert place is not None
        assert place.endswith(f"test_awaiting.py:{items.__code__.co_firstlineno + 1}")


async def test_a_lock_is_no_event() -> None:
    lock = asyncio.Lock()
    await lock.acquire()
    acquiring = lock.acquire()
    async with suspended(acquiring) as awaited:
        assert awaited_primitive(acquiring) is lock
        assert not awaits_event_or_queue(acquiring, awaited, set[Any]())

"""After a failed task group, a task's count of cancellations has only those of others, on every Python."""

from __future__ import annotations

import asyncio
import contextlib
import types
from collections.abc import Coroutine, Generator
from typing import Any

import pytest

from ringcast.interpreter.task_groups import uncancel_for_task_group
from ringcast.testing import simulated


@types.coroutine
def corrected(coroutine: Coroutine[Any, Any, None]) -> Generator[Any]:
    with contextlib.suppress(StopIteration):
        awaited = coroutine.send(None)
        while True:
            try:
                yield awaited
            except asyncio.CancelledError as cancelled:
                uncancel_for_task_group(coroutine, cancelled)
                awaited = coroutine.throw(cancelled)
            else:
                awaited = coroutine.send(None)


async def failing_group(block_seconds: float) -> None:
    async def fail() -> None:
        await asyncio.sleep(2)
        raise LookupError

    async def clean_up_slowly() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(2)

    with contextlib.suppress(ExceptionGroup, asyncio.CancelledError):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
            group.create_task(clean_up_slowly())
            await asyncio.sleep(block_seconds)


@pytest.mark.parametrize("block_seconds", [0, 60])
@pytest.mark.parametrize("cancelled_after", [None, 1, 3])
@simulated
async def test_only_the_groups_cancellation_is_taken_back(block_seconds: float, cancelled_after: float | None) -> None:
    async def parent() -> None:
        await corrected(failing_group(block_seconds))

    task = asyncio.create_task(parent())
    if cancelled_after is not None:
        await asyncio.sleep(cancelled_after)
        task.cancel()
    await asyncio.wait([task])
    assert task.cancelled() or task.exception() is None
    assert task.cancelling() == (0 if cancelled_after is None else 1)

"""Each way to change the current task is seen by `asyncio.current_task`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from ringcast.interpreter import current_task


@pytest.mark.parametrize("swap", [current_task.swap_by_protocol, current_task.swap_task])
async def test_a_swap_makes_another_task_current_and_returns_the_former(swap: Callable[[Any, Any], Any]) -> None:
    loop = asyncio.get_running_loop()
    own = asyncio.current_task()
    other = asyncio.create_task(asyncio.sleep(0))
    previous = swap(loop, other)
    seen = asyncio.current_task()
    swap(loop, previous)
    assert (previous, seen, asyncio.current_task()) == (own, other, own)
    await other

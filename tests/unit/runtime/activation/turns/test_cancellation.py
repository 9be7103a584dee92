"""A caller's cancellation ends its own turn, and leaves no trace in the task that runs the next one."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, Node, handler
from tests.unit.runtime.places import eventually


class Waiter(Actor):
    @handler(cancellable=True)
    async def wait(self) -> None:
        await asyncio.Event().wait()

    async def pending_cancellations(self) -> int:
        task = asyncio.current_task()
        assert task is not None
        return task.cancelling()


async def test_the_turn_after_a_cancelled_one_runs_in_a_task_that_is_not_cancelling(ringcast_node: Node) -> None:
    waiter = ringcast_node.ref(Waiter, "a")
    waiting = asyncio.ensure_future(waiter.wait())
    queued = asyncio.ensure_future(waiter.pending_cancellations())
    await eventually(lambda: any(cell.current and cell.queue for cell in ringcast_node._host.cells()))
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert await queued == 0

"""Timers that are due at once, on each event loop: for these, uvloop returns another kind of handle."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
import uvloop

from ringcast import Actor, Node
from tests.unit.runtime.places import new_cluster


class Bell(Actor):
    def __init__(self) -> None:
        self.rings = 0

    async def arm_and_cancel(self, seconds: float) -> None:
        self.context.after(seconds, self.ring).cancel()

    async def ring(self) -> int:
        self.rings += 1
        return self.rings


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("seconds", [0, 0.0004])
def test_a_due_timer_can_be_cancelled(seconds: float, new_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    async def main() -> None:
        async with Node(cluster=new_cluster(), discovery=[]) as node:
            bell = node.ref(Bell, 1)
            await bell.arm_and_cancel(seconds)
            await asyncio.sleep(0.01)
            assert await bell.ring() == 1

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(main())

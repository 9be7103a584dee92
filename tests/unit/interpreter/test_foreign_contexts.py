"""Code that is closed from outside, as by the garbage collector, does not change the closer's context variables."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncGenerator
from contextvars import ContextVar, copy_context

from ringcast import Actor, Node, handler, tell
from ringcast.actors.turn import running_turn
from ringcast.testing import cluster, run, simulated

tenant: ContextVar[str] = ContextVar("tenant")
left_open: list[AsyncGenerator[None]] = []


class Dawdler(Actor):
    @handler(background=True)
    async def dawdle(self) -> None:
        try:
            async with self.context.turn():
                await asyncio.sleep(100)
        finally:
            tenant.set("of a killed node")

    @handler(background=True)
    async def leave_a_block_open(self) -> None:
        left_open.append(block := self._block())
        await anext(block)

    async def _block(self) -> AsyncGenerator[None]:
        async with self.context.turn():
            yield


def test_killed_handlers_leave_no_context_variable_to_the_next_test() -> None:
    async def main() -> None:
        async with cluster(1) as c:
            await tell(c.ref(Dawdler, 1).dawdle)
            await asyncio.sleep(1)
            await c.kill(0)

    context = copy_context()
    before = dict(context)
    context.run(run, main)
    context.run(gc.collect)
    assert dict(context) == before


@simulated
async def test_the_closer_of_a_turn_block_does_not_become_its_handler() -> None:
    async def close(_: object) -> None:
        await left_open.pop().aclose()
        assert running_turn() is None

    async with cluster(1) as c:
        await tell(c.ref(Dawdler, 1).leave_a_block_open)
        await asyncio.sleep(1)
        await c.nodes[0].run(close)


@simulated
async def test_the_closer_of_a_take_block_keeps_its_own_try_number() -> None:
    async def main(node: Node) -> None:
        queue = node.queue("jobs", int)

        async def block() -> AsyncGenerator[None]:
            async with queue.take():
                yield

        await queue.put(1)
        await queue.put(2)
        await asyncio.ensure_future(anext(abandoned := block()))
        async with queue.take():
            await abandoned.aclose()
            assert queue.try_number == 1
        assert queue.try_number == 0

    async with cluster(1) as c:
        await c.nodes[0].run(main)

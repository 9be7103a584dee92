"""An activation that moves ends completely, whenever its overdue turns are cancelled."""

from __future__ import annotations

import asyncio
import time

from ringcast import DurableActor, Node, handler, using
from ringcast.testing import cluster, simulated

ITERATION = 0.4
"""Seconds for one iteration of the first node's event loop."""

ITERATIONS = 15
KEYS = range(6 * ITERATIONS)


class Diary(DurableActor[int], name="overdue.Diary"):
    """Changes its state as it stops, so its deactivation awaits the store."""

    @handler(read_only=True)
    async def read(self, iterations: int) -> None:
        for _ in range(iterations):
            await asyncio.sleep(0)

    async def stops(self) -> tuple[str, int]:
        return self.context.node_id, self.state

    async def on_stop(self, reason: str) -> None:
        self.state += 1


@simulated
async def test_a_cancellation_that_comes_just_after_the_last_turn_spares_the_deactivation() -> None:
    async def ask_all(node: Node) -> list[tuple[str, int]]:
        return await asyncio.gather(*(node.ref(Diary, key).stops() for key in KEYS))

    async def read_on_a_slow_loop(node: Node) -> None:
        # Some readers end in each iteration, and so also in the one in which the move becomes overdue.
        calls = [using(node.ref(Diary, key), timeout=600).read(key % ITERATIONS) for key in KEYS]
        reading = asyncio.gather(*calls, return_exceptions=True)
        while not reading.done():
            time.sleep(ITERATION)  # noqa: ASYNC251
            await asyncio.sleep(0)

    async with cluster(1) as c:
        before = await c.node(0).run(ask_all)
        await c.degrade_store(delay=0.01)
        await asyncio.gather(c.node(0).run(read_on_a_slow_loop), c.add())
        await c.settled()
        after = await c.node(0).run(ask_all)

    first_node = before[0][0]
    assert {stops for node, stops in after if node != first_node} == {1}

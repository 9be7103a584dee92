"""A node does not keep its links to the nodes that have gone, although an actor that they called lives."""

from __future__ import annotations

import asyncio
import gc

from ringcast import Actor, Node
from ringcast.runtime.links.link import PeerLink
from ringcast.testing import cluster, simulated

CALLERS = 4


class Counter(Actor, name="departed.Counter", idle_after=None):
    async def count(self) -> None:
        pass


async def count_links(node: Node) -> int:
    """Return how many of a node's links are still in memory."""
    gc.collect()
    return sum(isinstance(link, PeerLink) and link.router is node._router for link in gc.get_objects())


@simulated
async def test_an_actor_does_not_keep_the_links_to_its_former_callers() -> None:
    async with cluster(1) as c:
        [host] = c.running
        for _ in range(CALLERS):
            caller = await c.add(hosts=[])
            await caller.ref(Counter, 1).count()
            await c.leave(caller)
        await asyncio.sleep(15)  # The link to a node that has left lingers for a while.
        # The last caller is forgotten when the next one comes.
        assert await host.run(count_links) <= 1

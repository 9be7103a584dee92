"""The tells that a node sends in the last moments of its leave."""

from __future__ import annotations

import asyncio
import contextlib
import itertools

import pytest

from ringcast import Actor, Node, NodeStopped, tell
from ringcast.testing import Quality, cluster, run


class Diary(Actor, name="last_tells.Diary"):
    def __init__(self) -> None:
        self.numbers: list[int] = []

    async def add(self, number: int) -> None:
        self.numbers.append(number)

    async def read(self) -> list[int]:
        return self.numbers


@pytest.mark.parametrize("seed", range(8))
def test_all_that_a_leaving_node_has_accepted_arrive(seed: int) -> None:
    """A socket that is closed while data comes to it is reset, and its peer then loses what it has not read."""
    accepted: list[int] = []

    async def write(node: Node) -> None:
        with contextlib.suppress(NodeStopped):
            for number in itertools.count():
                await tell(node.ref(Diary, 0).add, number)
                accepted.append(number)
                await asyncio.sleep(0.003)

    async def story() -> None:
        async with cluster(1, hosts=[__name__]) as c:
            sender = await c.add(hosts=[])
            await c.settled()
            await sender.ref(Diary, 0).read()
            c.sim.network.quality = Quality(0.02, 0.002)
            await asyncio.gather(sender.run(write), c.leave(sender))
            await asyncio.sleep(1)
            assert await c.ref(Diary, 0).read() == accepted

    run(story, seed)

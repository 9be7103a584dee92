"""`context.epoch` grows across a restart of all nodes, also without a store."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, Node
from ringcast.testing import cluster, simulated


class Poller(Actor, name="epochs_after_restarts.Poller"):
    async def epoch(self) -> int:
        return self.context.epoch


async def test_epochs_grow_although_a_lone_node_restarts_at_once() -> None:
    epochs: list[int] = []
    for activations in (5, 2, 1):
        async with Node(discovery=[]) as node:
            for _ in range(activations):
                epochs.append(await node.ref(Poller, 1).epoch())
                await node.stop(node.ref(Poller, 1))
    assert epochs == sorted(set(epochs))
    assert epochs[-1] < 1 << 63


@pytest.mark.parametrize("end", ["leave", "power_off"])
@simulated
async def test_epochs_grow_across_a_restart_of_a_cluster(end: str) -> None:
    async with cluster(2, store=None) as c:
        await asyncio.sleep(5)
        before = [await c.ref(Poller, key).epoch() for key in range(4)]
        await asyncio.gather(*map(getattr(c, end), c.nodes))
        await asyncio.gather(*map(c.start, c.nodes))
        after = [await c.ref(Poller, key).epoch() for key in range(4)]
    assert min(after) > max(before)

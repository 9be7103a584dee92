"""A settled cluster stays as it is. This file has no durable class, whose polls would take most of the day's time."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from ringcast import Actor, NodeConfig, props
from ringcast.discovery.profile import LAN
from ringcast.testing import cluster, simulated

SLEEPY = replace(LAN, probe_interval=60.0, gossip_interval=10.0, lease=240.0, renewal=60.0)

stops: list[str] = []


class Lamp(Actor, rebalance=True):
    async def on_stop(self, reason: str) -> None:
        stops.append(reason)


class Fan(Lamp):
    pass


@pytest.mark.slow
@simulated(limit=90_000, profile=SLEEPY)
async def test_a_settled_cluster_makes_no_move_in_a_day() -> None:
    stops.clear()
    async with cluster(1, config=NodeConfig(task_slots=0)) as c:
        for cls in [Lamp] * 5 + [Fan] * 3:  # neither class can be divided evenly
            await c.node(0).spawn(props(cls))
        await c.add()
        await asyncio.sleep(120)
        assert stops == ["moved"] * 4
        await asyncio.sleep(86_400)
        assert stops == ["moved"] * 4

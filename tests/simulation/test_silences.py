"""When machines go silent one after another, each is detected as quickly as the first."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import NodeConfig
from ringcast.testing import cluster, simulated

LONGEST = 4.5
"""Seconds until nobody has a silent machine in its view; 6 is promised, on machines that do other things, too."""


@pytest.mark.slow
@simulated
async def test_a_once_isolated_node_does_not_delay_failure_detection() -> None:
    """A node that was isolated must not keep the poor local health that slows its probes."""
    async with cluster(5, config=NodeConfig(profile="lan")) as c:
        for number in range(8):
            victim = number % 5
            others = [one for one in range(5) if one != victim]
            silent = c.node(victim).node.id

            def is_missed(others: list[int] = others, silent: str = silent) -> bool:
                return all(silent not in {member.id for member in c.node(one).node.members} for one in others)

            await c.partition([victim], others)
            assert await c.until(is_missed, 20, "the view without the silent one") < LONGEST
            await c.heal()
            await c.settled()
            await asyncio.sleep(1)

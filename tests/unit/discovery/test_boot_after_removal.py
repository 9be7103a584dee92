"""A node warns that its incarnation has ended only if it has served, and so has lost something."""

from __future__ import annotations

import asyncio

import pytest

from ringcast.testing import cluster, simulated


@pytest.mark.parametrize(("has_rebooted", "level"), [(True, "info"), (False, "warning")])
@simulated
async def test_the_level_at_which_a_removed_node_reports_its_return(has_rebooted: bool, level: str) -> None:
    async with cluster(3, data_dir="/var/node") as c:
        if has_rebooted:
            await c.power_off(2)
            await asyncio.sleep(20)
            await c.start(2)
        else:
            await c.partition([0, 1], [2])
            await asyncio.sleep(20)
            await c.heal()
        await c.settled()
        lines = [str(line) for line in c.sim.log if "this incarnation of the node has ended" in str(line)]
        assert lines
        assert all(level in line for line in lines)

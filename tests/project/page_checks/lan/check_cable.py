"""Tests programs of docs/guides/lan.md. test_docs.py runs this in the folder that has them."""

import asyncio

from lab import BENCHES, Lab

from ringcast.testing import cluster, simulated


@simulated
async def test_each_machine_keeps_its_instrument() -> None:
    async with cluster(0, split_brain="continue") as c:
        oven, scale = [await c.add(labels={"bench": bench}) for bench in BENCHES]
        at_oven, at_scale = await oven.supervise(Lab, "Lab"), await scale.supervise(Lab, "Lab")
        await c.partition([oven], [scale])
        await asyncio.sleep(15)
        assert await (await at_oven.child("oven")).read() == 1
        assert await (await at_scale.child("scale")).read() == 1
        await c.heal()
        await c.settled()
        assert await (await at_oven.child("scale")).read() > 0

"""Tests programs of docs/guides/lan.md. test_docs.py runs this in the folder that has them."""

import asyncio

from safety import keep_safe

from ringcast.testing import cluster, simulated


@simulated
async def test_the_heater_is_switched_off() -> None:
    heater = {"is_on": True}
    async with cluster(3) as c:
        guard = asyncio.create_task(c.node(0).run(lambda node: keep_safe(node, lambda: heater.update(is_on=False))))
        await c.partition([0], [1, 2])
        await asyncio.sleep(5)
        assert not heater["is_on"]
        guard.cancel()

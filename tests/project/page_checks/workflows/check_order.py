"""Tests programs of docs/guides/workflows.md. test_docs.py runs this in the folder that has them."""

import asyncio
from datetime import timedelta

from order import Order

from ringcast import start
from ringcast.testing import cluster, simulated


@simulated
async def test_an_order_expires_although_its_node_is_lost():
    async with cluster(3) as c:
        run = await start(c.ref(Order, 1).place, "book", 950)
        await asyncio.sleep(1)
        await c.kill(c.owner(c.ref(Order, 1)))
        await c.skip(timedelta(days=3))
        assert await run.result() == "expired"

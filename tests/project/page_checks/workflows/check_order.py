"""Tests programs of docs/guides/workflows.md. test_docs.py runs this in the folder that has them."""

import asyncio
from datetime import timedelta

from orders import Order
from saga import Sale

from ringcast import start
from ringcast.testing import cluster, simulated


@simulated
async def test_an_order_expires_although_its_node_is_lost():
    async with cluster(3) as c:
        run = await start(c.ref(Order, 1).place, 950)
        await asyncio.sleep(1)
        await c.kill(c.owner(c.ref(Order, 1)))
        await c.skip(timedelta(days=3))
        assert await run.result() == "expired"


@simulated
async def test_a_sale_that_cannot_ship_is_refunded(capsys):
    async with cluster(1) as c:
        assert await c.ref(Sale, 1).place("piano", 950) == "cancelled"
    assert "refunded 950" in capsys.readouterr().out

"""Tests programs of docs/guides/workflows.md. test_docs.py runs this in the folder that has them."""

import asyncio
from datetime import timedelta

from subscription import Subscription, charged

from ringcast import start
from ringcast.testing import cluster, simulated


@simulated
async def test_the_second_year_begins():
    async with cluster(1) as c:
        await start(c.ref(Subscription, "ann").renew, 0)
        await asyncio.sleep(5)
        await c.skip(timedelta(days=365))
        await asyncio.sleep(5)
        assert charged == list(range(13))

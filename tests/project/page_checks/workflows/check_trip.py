"""Tests programs of docs/guides/workflows.md. test_docs.py runs this in the folder that has them."""

import asyncio

from trip import Trip, booked

from ringcast import start
from ringcast.testing import cluster, simulated


@simulated
async def test_both_bookings_are_released():
    async with cluster(1) as c:
        run = await start(c.ref(Trip, 1).book)
        for _ in range(2):
            await asyncio.sleep(5)
            await run.cancel()
        await asyncio.sleep(10)
        assert (await run.status(), booked) == ("cancelled", set())

"""Tests programs of docs/guides/tables.md. test_docs.py runs this in the folder that has them."""

import asyncio

from checkout import Checkout
from shop import Order
from sqlalchemy.ext.asyncio import async_sessionmaker

from ringcast.testing import cluster, simulated


@simulated
async def test_an_order_is_booked_once() -> None:
    rows = []

    class Session(list):
        add = list.append

        async def commit(self) -> None:
            rows.extend(self)

        async def close(self) -> None:
            self.clear()

    async with cluster(3, provide={async_sessionmaker: lambda: Session}) as c:
        await c.degrade_store(delay=0.1, refuses=0.2, unanswered=0.2)
        session = Session([Order(id=7, cents=950)])
        await c.send(session, c.ref(Checkout, 7).place, 950)
        await session.commit()
        await c.kill(c.owner(c.ref(Checkout, 7)))
        await c.heal_store()
        await c.until(lambda: len(rows) > 1, 60, "the entry")
        await asyncio.sleep(5)
        assert [type(row).__name__ for row in rows] == ["Order", "Entry"]

"""Tests programs of programs/workflows.md. test_docs.py runs this in the folder that has them."""

from quotes import Purchase

from ringcast.testing import cluster, simulated


@simulated
async def test_the_first_quote_is_paid():
    async with cluster(1, replay=True) as c:
        assert await c.ref(Purchase, 1).buy() == "paid 98"

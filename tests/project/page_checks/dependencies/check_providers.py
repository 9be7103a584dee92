"""Tests programs of docs/guides/dependencies.md. test_docs.py runs this in the folder that has them."""

from fastapi.testclient import TestClient
from service import app
from shop import Cart, Prices

from ringcast.testing import cluster, simulated


class Free:
    async def of(self, item: str) -> int:
        return 0


@simulated
async def test_a_provider_can_be_replaced() -> None:
    async with cluster(3, provide={Prices: Free}) as nodes:
        assert await nodes.ref(Cart, "ann").add("tea") == 0


def test_a_route_shares_the_pool() -> None:
    with TestClient(app) as web:  # runs the lifespan, and so the providers
        assert web.get("/pool").json().startswith("Pool size: 5")

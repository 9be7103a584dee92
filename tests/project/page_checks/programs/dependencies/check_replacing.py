"""Tests the program of programs/dependencies.md. test_docs.py runs this in the folder that has it."""

from shop import Cart, Prices

from ringcast.testing import cluster, simulated


class Free:
    async def of(self, item: str) -> int:
        return 0


@simulated
async def test_a_provider_can_be_replaced() -> None:
    async with cluster(3, provide={Prices: Free}) as nodes:
        assert await nodes.ref(Cart, "ann").add("tea") == 0

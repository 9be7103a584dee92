"""A cluster whose nodes keep their data folders starts on another store, as it must after a copy or a restore."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import ConfigError, DurableActor, testing
from ringcast.runtime.stores import MemoryStore


class Count(DurableActor[int], name="new_store.Count"):
    async def add(self) -> int:
        self.state += 1
        return self.state


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(("count", "returning"), [(1, 1), (2, 2), (3, 3), (3, 2), (5, 3)])
def test_nodes_that_all_stopped_at_once_start_on_another_store(count: int, returning: int, seed: int) -> None:
    async def main() -> None:
        old, new = MemoryStore(), MemoryStore()
        async with testing.cluster(count, store=old, data_dir="data") as cluster:
            assert await cluster.ref(Count, 0).add() == 1
            before = cluster.nodes[0].view
            await asyncio.gather(*(cluster.power_off(node) for node in cluster.nodes))
            await asyncio.gather(*(cluster.start(node, store=new) for node in cluster.nodes[:returning]))
            await cluster.settled()
            assert cluster.nodes[0].view.lineage == before.lineage
            assert cluster.nodes[0].view.store not in ("", before.store)
            assert [await cluster.ref(Count, key).add() for key in range(10)] == [1] * 10
            with pytest.raises(ConfigError, match="give all nodes the same"):
                await cluster.add()

    testing.run(main, seed)


@testing.simulated
async def test_one_node_that_returns_with_another_store_is_refused() -> None:
    async with testing.cluster(3, store=MemoryStore(), data_dir="data") as cluster:
        await cluster.power_off(0)
        with pytest.raises(ConfigError, match="give all nodes the same"):
            await cluster.start(0, store=MemoryStore())
        await cluster.settled()
        assert [await cluster.ref(Count, key).add() for key in range(10)] == [1] * 10

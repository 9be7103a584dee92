"""The stories of `errand_stories` with real worker processes, while a second node joins and leaves."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

import pytest

from ringcast import Node, NodeConfig, Seeds
from ringcast.stores import MemoryStore
from tests.simulation.errand_stories import check, draw_errands, run_errand
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(3))
async def test_errands_agree_with_the_model(seed: int) -> None:
    rng = Random(seed)
    errands = draw_errands(rng, 16, may_crash=True)
    common: dict[str, Any] = {"cluster": new_cluster(), "store": MemoryStore(), "config": NodeConfig(task_slots=4)}
    async with Node(**common, discovery=[]) as node:
        early = asyncio.gather(*(run_errand(node, errand) for errand in errands[:8]))
        await asyncio.sleep(rng.uniform(0, 0.5))
        async with Node(**common, discovery=[Seeds([node.address])]):
            late = asyncio.gather(*(run_errand(node, errand) for errand in errands[8:]))
            await asyncio.sleep(rng.uniform(0, 1))
        await check(errands, [*await early, *await late], has_lost_nodes=False)

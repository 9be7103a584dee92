"""The stories of `errand_stories` in the simulator, while nodes join, leave and are killed."""

from __future__ import annotations

import asyncio
from functools import partial
from random import Random

import pytest

from ringcast.testing import cluster, run
from tests.simulation.errand_stories import Errand, Outcome, check, draw_errands, run_errand


async def story(seed: int) -> None:
    rng = Random(seed)
    errands = draw_errands(rng, 16, may_crash=False)
    has_kills = seed % 2 == 1
    async with cluster(4) as c:

        async def start_later(errand: Errand, delay: float) -> Outcome:
            await asyncio.sleep(delay)
            return await c.node(0).run(partial(run_errand, errand=errand))

        work = asyncio.gather(*(start_later(errand, rng.uniform(0, 2)) for errand in errands))
        await asyncio.sleep(rng.uniform(0, 0.5))
        await c.add()
        await asyncio.sleep(rng.uniform(0, 0.5))
        await (c.kill(1) if has_kills else c.leave(1))
        outcomes = await work
        await c.settled()
        await check(errands, outcomes, has_lost_nodes=has_kills)


@pytest.mark.parametrize(
    "seed", [seed if seed < 2 else pytest.param(seed, marks=pytest.mark.slow) for seed in range(12)]
)
def test_errands_agree_with_the_model(seed: int) -> None:
    run(partial(story, seed), seed)

"""The watchdog names code that blocks the loop, and does not blame code for a suspended process."""

from __future__ import annotations

import asyncio
import time

import pytest

from ringcast import Actor, CallError, NodeConfig
from ringcast.runtime.simulation.simulation import Simulation
from ringcast.testing import cluster, run

STUCK_AFTER = 3


class Till(Actor):
    async def open(self) -> str:
        return "open"

    async def count(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251


def _complaints(sim: Simulation) -> list[str]:
    said = [str(entry) for entry in sim.log]
    return [entry for entry in said if "loop stands still" in entry or "loop stood still" in entry]


@pytest.mark.parametrize("seed", range(6))
def test_a_process_that_was_stopped_goes_on_whichever_of_its_threads_wakes_first(seed: int) -> None:
    async def main() -> None:
        async with cluster(1, config=NodeConfig(stuck_after=STUCK_AFTER)) as c:
            till = c.ref(Till, "front")
            for pause in (STUCK_AFTER + 1, 3600):
                assert await till.open() == "open"
                await c.pause(0)
                await asyncio.sleep(pause)
                await c.resume(0)
                await c.settled()
            assert await till.open() == "open"
            assert _complaints(c.sim) == []
            assert c.node(0).stats()["loop_lag_s_max"] < 1

    run(main, seed, limit=10_000)


def test_a_handler_that_blocks_is_still_named_and_in_the_end_given_up() -> None:
    async def main() -> None:
        async with cluster(1, config=NodeConfig(stuck_after=STUCK_AFTER)) as c:
            till = c.ref(Till, "front")
            await c.pause(0)
            await asyncio.sleep(10)  # which is not added to what the handler takes
            await c.resume(0)
            await c.settled()
            await till.count(STUCK_AFTER - 1)
            assert len(_complaints(c.sim)) == 1
            assert await till.open() == "open"
            with pytest.raises(CallError):
                await till.count(STUCK_AFTER + 1)

    run(main)

"""Spawns that take turns do not add up their waits for a silent node."""

import asyncio

import pytest

from ringcast.runtime.supervision.spawning.spawn_turns import TURN_MAX, SpawnTurns
from ringcast.testing import simulated


@simulated
async def test_an_overdue_turn_admits_all_that_wait_and_later_ones_take_turns_again() -> None:
    turns = SpawnTurns()
    clock = asyncio.get_running_loop().time

    async def waited(seconds: float) -> float:
        began = clock()
        async with turns.turn():
            return await asyncio.sleep(seconds, clock() - began)

    assert await asyncio.gather(*map(waited, [30, 30, 30])) == pytest.approx([0, TURN_MAX, TURN_MAX], abs=0.01)
    assert await asyncio.gather(*map(waited, [0.6, 0.6, 0.6])) == pytest.approx([0, 0.6, 1.2], abs=0.01)

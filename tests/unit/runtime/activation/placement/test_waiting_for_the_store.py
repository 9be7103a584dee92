"""Where the store decides, calls wait out its absence, and the node says so."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import Actor, Unreachable, using
from ringcast.testing import cluster, simulated


class Bell(Actor):
    async def ring(self) -> str:
        return "ding"


@simulated
async def test_a_node_warns_that_calls_wait_and_a_short_timeout_still_ends_one() -> None:
    async with cluster(1, split_brain="store") as c:
        bell = c.ref(Bell, "door")
        await bell.ring()
        await c.cut_store(0)
        await asyncio.sleep(10)
        patient = asyncio.ensure_future(bell.ring())
        with pytest.raises(Unreachable):
            await using(bell, timeout=1).ring()
        await asyncio.sleep(5)
        assert not patient.done()
        (warning,) = [entry for entry in c.sim.log if "this node serves nothing" in str(entry)]
        assert "wait" in warning.values["calls"]
        await c.heal_store()
        assert await patient == "ding"

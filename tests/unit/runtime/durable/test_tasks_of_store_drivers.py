"""A task that a store's driver starts for one actor's claim does not end with another actor."""

from __future__ import annotations

import asyncio

from ringcast import DurableActor, testing
from ringcast.runtime.stores import Claim, Claimed, MemoryStore


class StoreWithTasks(MemoryStore):
    async def claim(self, claim: Claim) -> Claimed | None:
        if "slow" in claim.id:
            await asyncio.create_task(asyncio.sleep(10))
        return await super().claim(claim)


class Counter(DurableActor[int], name="drivers.Counter", idle_after=1):
    async def add(self) -> int:
        self.state += 1
        return self.state


@testing.simulated
async def test_a_claim_outlasts_the_actor_whose_runner_it_reuses() -> None:
    async with testing.cluster(1, store=StoreWithTasks(), hosts=[__name__]) as c:
        assert await c.ref(Counter, "quick").add() == 1
        assert await c.ref(Counter, "slow").add() == 1

"""Where the guarantees for calls and transactions end, as the README states it."""

import pytest

from ringcast import Actor, DurableActor, using
from ringcast.testing import cluster, simulated


class Device(Actor):
    async def command(self) -> int:
        return self.context.epoch


class Purse(DurableActor[int]):
    def initial_state(self) -> int:
        return 0

    async def add(self, amount: int) -> int:
        self.state += amount
        return self.state

    async def pay_and_fail(self, other: str) -> None:
        self.state -= 1
        await self.context.ref(Purse, other).add(1)
        raise ValueError("after the payment")


@simulated
async def test_a_durable_actor_remembers_an_idempotency_key_after_a_crash() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await using(c.ref(Purse, "ann"), idempotency_key="k").add(5)
        await c.kill(c.owner(c.ref(Purse, "ann")))
        await c.settled()
        assert await using(c.ref(Purse, "ann"), idempotency_key="k").add(5) == 5
        assert await c.ref(Purse, "ann").add(0) == 5


@simulated
async def test_a_plain_actor_runs_a_retry_again_after_a_crash() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        first_epoch = await using(c.ref(Device, "pump"), idempotency_key="k").command()
        await c.kill(c.owner(c.ref(Device, "pump")))
        await c.settled()
        assert await using(c.ref(Device, "pump"), idempotency_key="k").command() > first_epoch


@simulated
async def test_a_rollback_does_not_undo_an_ask_to_another_actor() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with pytest.raises(ValueError, match="after the payment"):
            await c.ref(Purse, "ann").pay_and_fail("bob")
        assert await c.ref(Purse, "ann").add(0) == 0
        assert await c.ref(Purse, "bob").add(0) == 1

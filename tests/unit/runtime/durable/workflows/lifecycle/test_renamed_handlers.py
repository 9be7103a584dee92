"""A call with an idempotency key takes effect once, under whichever of a handler's names it comes."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import DurableActor, RunHandle, WrongArguments, handler, start, using
from ringcast.testing import cluster, simulated


class Order(DurableActor[int], name="renamed.Order", idle_after=5):
    @handler(resumable=True)
    async def fulfil(self) -> int:
        charges = await self.context.step("charge", self.charge)
        await self.context.sleep(60, name="wait")
        return charges

    async def charge(self) -> int:
        self.state += 1
        return self.state

    @handler(shares_commit=True)
    async def count(self) -> int:
        return await self.charge()

    place = fulfil
    bill = charge
    tally = count


@pytest.mark.parametrize("seconds_later", [0, 20, 100])
@pytest.mark.parametrize(("old", "new"), [("place", "fulfil"), ("bill", "charge"), ("count", "tally")])
@simulated()
async def test_an_ask(old: str, new: str, seconds_later: float) -> None:
    async with cluster(1) as c:
        order: Any = using(c.ref(Order, 1), idempotency_key="event", timeout=200)
        first = asyncio.ensure_future(getattr(order, old)())
        await asyncio.sleep(seconds_later)
        assert (await getattr(order, new)(), await first, await c.read(c.ref(Order, 1))) == (1, 1, 1)


@pytest.mark.parametrize("seconds_later", [20, 100])
@simulated()
async def test_a_start_and_a_handle(seconds_later: float) -> None:
    async with cluster(1) as c:
        order = using(c.ref(Order, 1), idempotency_key="event", timeout=200)
        first = asyncio.ensure_future(order.place())
        await asyncio.sleep(seconds_later)
        assert await (await start(order.fulfil)).result() == 1
        assert (await RunHandle(c.ref(Order, 1).fulfil, "event").result(), await first) == (1, 1)


@simulated()
async def test_different_handlers_keep_their_keys_apart() -> None:
    async with cluster(1) as c:
        order = using(c.ref(Order, 1), idempotency_key="event")
        assert (await order.charge(), await order.count()) == (1, 2)


class Account(DurableActor[list[int]], name="renamed.Account", idle_after=5):
    async def deposit(self, cents: int) -> int:
        self.state.append(cents)
        return cents

    @handler(resumable=True, keep=3600)
    async def pay_in(self, cents: int) -> int:
        await self.context.step("book", self.deposit, cents)
        await self.context.sleep(60, name="wait")
        return cents

    withdraw = deposit
    pay_out = pay_in


@pytest.mark.parametrize("seconds_later", [20, 100])
@pytest.mark.parametrize(("one", "other"), [("deposit", "withdraw"), ("pay_in", "pay_out")])
@simulated()
async def test_another_name_with_other_arguments_is_another_call(one: str, other: str, seconds_later: float) -> None:
    async with cluster(1) as c:
        account: Any = using(c.ref(Account, 1), idempotency_key="order", timeout=200)
        first = asyncio.ensure_future(getattr(account, one)(5))
        await asyncio.sleep(seconds_later)
        assert (await getattr(account, other)(-5), await first) == (-5, 5)
        await asyncio.sleep(20)
        assert (await getattr(account, one)(5), await getattr(account, other)(-5)) == (5, -5)
        with pytest.raises(WrongArguments):
            await getattr(account, other)(7)
        assert await c.read(c.ref(Account, 1)) == [5, -5]

"""After `context.save()`, an error says truly how much of the turn is stored."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from ringcast import Certainty, CodecError, DurableActor, StoreError, VersionConflict, stored_list, testing, using

clusters: list[testing.Cluster] = []


class Till(DurableActor[int], name="test.EarlyTill"):
    lines = stored_list(int)

    async def view(self) -> tuple[int, int]:
        return self.state, await self.lines.count()

    async def forget_await(self, how: str) -> None:
        self.state += 1
        if how == "after a save":
            await self.context.save()
        self.lines.append(1)  # type: ignore[unused-coroutine]  # pyright: ignore[reportUnusedCoroutine]
        with contextlib.suppress(*[RuntimeError] * (how == "caught")):
            await self.context.save()

    async def await_later(self) -> None:
        self.state += 1
        appending = self.lines.append(1)
        await self.context.save()
        await appending

    async def lose_store(self, early: int, *, saves_again: bool) -> None:
        self.state += early
        await self.context.save()
        await clusters[-1].degrade_store(refuses=1)
        self.state += 10
        if saves_again:
            await self.context.save()

    async def reply_badly(self) -> object:
        self.state += 1
        await self.context.save()
        return (number for number in range(1))

    async def time_out(self, then: int) -> None:
        self.state += 1
        await clusters[-1].degrade_store(unanswered=1)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(0.01):
                await self.context.save()
        await clusters[-1].heal_store()
        self.state += then


@testing.simulated
async def test_an_early_save_notices_a_forgotten_await() -> None:
    async with testing.cluster(1) as cluster:
        for how, words, state in [("plain", "undone,", 0), ("caught", "undone,", 0), ("after a save", "only from", 1)]:
            with pytest.raises(RuntimeError, match=f"{words} .*append"):
                await cluster.ref(Till, how).forget_await(how)
            assert await cluster.ref(Till, how).view() == (state, 0)
        await cluster.ref(Till, 0).await_later()
        assert await cluster.ref(Till, 0).view() == (1, 1)


@pytest.mark.parametrize("saves_again", [False, True])
@pytest.mark.parametrize("early", [0, 1])
@testing.simulated
async def test_a_failed_save_is_not_sent_only_if_nothing_is_stored(early: int, saves_again: bool) -> None:
    async with testing.cluster(1) as cluster:
        clusters[:] = [cluster]
        with pytest.raises(StoreError) as raised:
            await cluster.ref(Till, 0).lose_store(early, saves_again=saves_again)
        assert raised.value.certainty is (Certainty.MAYBE_EXECUTED if early else Certainty.NOT_SENT)
        assert ("undone only from" if early else "undone: the call can be made again") in str(raised.value)
        await cluster.heal_store()
        assert await cluster.ref(Till, 0).view() == (early, 0)


@testing.simulated
async def test_a_reply_that_cannot_be_stored_leaves_the_early_save() -> None:
    async with testing.cluster(1) as cluster:
        with pytest.raises(CodecError, match="undone only from"):
            await using(cluster.ref(Till, 0), idempotency_key="k").reply_badly()
        assert await cluster.ref(Till, 0).view() == (1, 0)


@pytest.mark.parametrize("then", [10, -1])
@testing.simulated
async def test_the_outcome_of_a_turn_with_a_cancelled_save_agrees_with_the_store(then: int) -> None:
    async with testing.cluster(1) as cluster:
        clusters[:] = [cluster]
        errors: list[StoreError] = []
        for key in range(16):
            till, expected = cluster.ref(Till, key), 1 + then
            try:
                await till.time_out(then)
            except VersionConflict as error:
                errors.append(error)
                expected = 1
            assert await till.view() == (expected, 0)
            await till.await_later()
            assert await till.view() == (expected + 1, 1)
        assert 0 < len(errors) < 16
        assert all(one.certainty is Certainty.MAYBE_EXECUTED and "was cancelled" in str(one) for one in errors)

"""Reminders that cannot be fired or whose messages fail are retried after a pause, and block no caller.

The tests use virtual time, which would stop advancing in a retry loop without pauses.
"""

from __future__ import annotations

import asyncio

import pytest

from ringcast import DurableActor, Every, testing
from ringcast.actors.actor import actor_type

WHILE = 60


class Diary(DurableActor[dict[str, int]], name="test.Diary"):
    def __init__(self) -> None:
        self._failures = 0

    async def begin(self) -> None:
        await self.context.remind("fails", Every(1), self.fail)
        await self.context.remind("works", Every(1), self.work)

    async def fail(self) -> None:
        self._failures += 1
        self.state["fails"] = 1
        raise ConnectionError("there is no such server")

    async def work(self) -> None:
        self.state["works"] = self.state.get("works", 0) + 1

    async def read(self) -> dict[str, int]:
        return self.state | {"failures": self._failures}


@testing.simulated
async def test_a_reminder_that_fails_holds_up_nothing_else() -> None:
    async with testing.cluster(1) as nodes:
        diary, found = nodes.ref(Diary, "d"), dict[str, int]()
        await diary.begin()
        for _ in range(WHILE):
            await asyncio.sleep(1)
            async with asyncio.timeout(0.1):
                found = await diary.read()
        assert found["works"] >= WHILE - 2
        assert "fails" not in found, "what a failed turn has changed is undone"
        assert 5 <= found["failures"] <= 15, "with a pause that grows"


@testing.simulated
async def test_a_reminder_whose_message_is_gone_leaves_the_actor_alone() -> None:
    messages = actor_type(Diary).messages
    async with testing.cluster(1) as nodes:
        await nodes.ref(Diary, "d").begin()
        await nodes.leave(0)
        renamed = messages.pop("fail")
        try:
            await nodes.start(0)
            await asyncio.sleep(WHILE)
            assert (await nodes.ref(Diary, "d").read())["works"] >= WHILE - 2
        finally:
            messages["fail"] = renamed


@pytest.mark.slow
@pytest.mark.thorough
@testing.simulated
async def test_reminders_continue_when_the_lease_is_back() -> None:
    async with testing.cluster(2) as nodes:
        diaries = [nodes.ref(Diary, number) for number in range(8)]
        await asyncio.gather(*(diary.begin() for diary in diaries))
        await nodes.partition([0], [1])
        await asyncio.sleep(WHILE)
        await nodes.heal()
        await nodes.settled()
        before = [(await diary.read())["works"] for diary in diaries]
        await asyncio.sleep(10)
        after = [(await diary.read())["works"] for diary in diaries]
        assert all(now - then >= 8 for then, now in zip(before, after, strict=True))

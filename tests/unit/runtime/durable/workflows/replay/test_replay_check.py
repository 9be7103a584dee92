"""`cluster(replay=True)` finds a workflow that would decide differently after a crash."""

from __future__ import annotations

import time

import pytest

from ringcast import (
    start,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    STORIES,
    WHOLE,
    Chat,
    act,
    calls,
    chatter,
    forget,
    shown,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def by_the_clock(chat: Chat) -> str:
    began = time.time()
    await chat.context.step("slow", act, "slow", 60)
    return await chat.context.step("late" if time.time() - began > 30 else "early", act, "last")


@simulated(modules=[__name__])
async def test_a_replay_shows_a_handler_that_branches_on_the_clock() -> None:
    async with cluster(1) as c:
        assert await (await start(c.ref(Chat, "a").run, by_the_clock)).result() == "last"
    async with cluster(1, replay=True) as c:
        with pytest.raises(AssertionError, match=r"\['late'\], and when it was replayed to \['early'\]"):
            await (await start(c.ref(Chat, "a").run, by_the_clock)).result()


@story
async def counted(chat: Chat) -> None:
    calls["passes"] += 1
    await STORIES[chatter](chat)


@simulated
async def test_a_replay_repeats_no_step() -> None:
    async with cluster(1, replay=True) as c:
        run = await start(c.ref(Chat, "a").run, counted)
        assert shown([event async for event in run.follow()]) == WHOLE
        assert [calls[name] for name in ("a", "b", "c", "d", "passes")] == [1, 2, 1, 1, 4]

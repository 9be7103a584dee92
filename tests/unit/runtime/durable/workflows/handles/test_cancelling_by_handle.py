"""A handle cancels one run, and its children if it says so."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import (
    RunCancelled,
    start,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.chats import (
    Chat,
    aside,
    calls,
    forget,
    quick,
    slow,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def parent(chat: Chat) -> Any:
    depth = len(chat.context.key)
    return await chat.context.step(
        "child", chat.context.ref(Chat, "a" * (depth + 1)).run, parent if depth < 2 else slow
    )


@pytest.mark.parametrize(
    ("children", "by_actor"),
    [
        (True, False),
        *(pytest.param(*one, marks=pytest.mark.slow) for one in [(False, False), (False, True), (True, True)]),
    ],
)
@simulated
async def test_a_cancellation_ends_one_run_and_its_children_if_it_says_so(children: bool, by_actor: bool) -> None:
    async with cluster(3) as c:
        chat = aside(c)
        run, other = await start(chat.run, parent), await start(chat.kept, quick if by_actor else slow)
        await asyncio.sleep(40)
        assert await (chat.stop(children) if by_actor else run.cancel(children))
        await c.kill(c.owner(chat))
        with pytest.raises(RunCancelled):
            await run.result()
        await other.result()
        await asyncio.sleep(80)
        assert (await run.status(), calls["two"]) == ("cancelled", (not children) + (not by_actor))

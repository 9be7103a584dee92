"""Followers get what the steps of a run emit."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import (
    CodecError,
    NodeConfig,
    WrongArguments,
    start,
)
from ringcast.testing import cluster, simulated
from ringcast.types import RunEvent
from tests.unit.runtime.durable.workflows.chats import (
    WHOLE,
    Chat,
    aside,
    chatter,
    forget,
    shown,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@simulated
async def test_followers_get_the_same_events_at_any_time_and_from_any_position() -> None:
    async with cluster(2) as c:
        run = await start(aside(c).run, chatter)
        events = [event async for event in run.follow()]
        assert (shown(events), [event.step for event in events if event.is_restart]) == (WHOLE, ["b"])
        await asyncio.sleep(60)
        for at, event in enumerate(events, 1):
            assert [later async for later in run.follow(event.position)] == events[at:]
        other = await start(aside(c).run, chatter)
        for made_up in ("", "7", events[0].position, events[0].position + "0"):
            with pytest.raises(WrongArguments, match="not the position"):
                await anext(other.follow(made_up))


@pytest.mark.parametrize("seconds", [0.5, 3.5, 7.5, 9.5, 12.5])
@simulated
async def test_a_follower_has_each_item_once_after_a_crash(seconds: float) -> None:
    async with cluster(3) as c:
        run = await start(aside(c).run, chatter)

        async def follow(one_by_one: bool) -> list[RunEvent]:
            events = [] if one_by_one else [event async for event in run.follow()]
            while one_by_one and (event := await anext(run.follow(events[-1].position if events else None), None)):
                events.append(event)
            return events

        followers = asyncio.gather(follow(False), follow(True))
        await asyncio.sleep(seconds)
        await c.kill(c.owner(aside(c)))
        assert list(map(shown, [*await followers, await follow(False)])) == [WHOLE] * 3


@story
async def flood(chat: Chat) -> list[str]:
    async def emit(item: object, count: int) -> None:
        for _ in range(count):
            chat.context.emit(item)
            await asyncio.sleep(0.001)

    errors: list[str] = []
    for name, item, count in [("many", "x" * 1000, 10_000), ("odd", object(), 1)]:
        try:
            await chat.context.step(name, emit, item, count)
        except CodecError as error:
            errors.append(str(error))
    await chat.context.sleep(100, name="nap")
    return errors


@simulated
async def test_too_many_items_are_refused_and_a_follower_that_does_not_read_holds_up_nobody() -> None:
    async with cluster(3, config=NodeConfig(max_state_bytes=1 << 20)) as c:
        run = await start(aside(c).run, flood)
        events = run.follow()
        await anext(events)
        await asyncio.sleep(3)
        began = c.now
        await c.leave(c.owner(aside(c)))
        assert c.now - began < 5
        many, odd = await run.result()
        assert ("max_state_bytes=1048576" in many, "cannot be stored" in odd) == (True, True)
        assert 1 + len([event async for event in events]) == (1 << 20) // 1036

"""Background calls and `context.turn()` blocks that meet a cancellation, a failure, a stop or a move."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from ringcast import Actor, CallError, DurableActor, handler, tell
from ringcast.testing import cluster, simulated


class Story(DurableActor[list[str]]):
    @handler(background=True, timeout=300)
    async def narrate(self, opening: float = 0.0, saving: float = 0.5) -> AsyncIterator[str]:
        async with self.context.turn():
            await asyncio.sleep(opening)
        words: list[str] = []
        try:
            for word in ("once", "end"):
                await asyncio.sleep(1)
                words.append(word)
                yield word
        finally:
            async with self.context.turn():
                await asyncio.sleep(saving)
                self.state.append(" ".join(words))

    async def interrupt(self, after: float) -> int:
        await asyncio.sleep(after)
        return self.context.cancel(self.narrate)

    @handler(background=True)
    async def interrupt_beside(self, after: float) -> int:
        return await self.interrupt(after)

    async def saved(self) -> list[str]:
        return self.state


class Mill(DurableActor[int]):
    async def _grind(self) -> None:
        while True:
            async with self.context.turn():
                self.state += 1
                await asyncio.sleep(0.1)

    @handler(background=True)
    async def grind(self) -> None:
        await self._grind()

    async def start_tasks(self) -> None:
        self.tasks = [asyncio.create_task(self._grind()) for _ in range(3)]

    async def ground(self) -> int:
        return self.state


class Brittle(Actor):
    def __init__(self) -> None:
        self.is_broken = False

    @handler(background=True)
    async def crack(self) -> None:
        await asyncio.sleep(0.5)
        self.is_broken = True
        raise ValueError("cracked")

    async def began_broken(self) -> bool:
        was_broken = self.is_broken
        await asyncio.sleep(0.2)
        return was_broken


@pytest.mark.parametrize(("saving", "saved"), [(0.5, ["once end"]), (1000.0, [])])
@simulated
async def test_a_reader_that_leaves_at_the_last_item_lets_a_short_block_finish(saving: float, saved: list[str]) -> None:
    async with cluster(1) as nodes:
        story = nodes.ref(Story, 1)
        async for word in story.narrate(saving=saving):
            if word == "end":
                break
        await asyncio.sleep(10)
        assert await story.saved() == saved


@simulated
async def test_an_interrupt_does_not_undo_the_block_that_waits_behind_it() -> None:
    async with cluster(1) as nodes:
        story = nodes.ref(Story, 1)
        async for word in story.narrate():
            if word == "once":
                await tell(story.interrupt, 1.5)
        assert await story.saved() == ["once end"]


@simulated
async def test_a_stream_that_is_cancelled_in_a_block_ends_after_it() -> None:
    async with cluster(1) as nodes:
        story = nodes.ref(Story, 1)
        await tell(story.interrupt_beside, 1.0)
        with pytest.raises(CallError, match="cancelled by its actor"):
            await anext(story.narrate(opening=2.0))
        assert await story.saved() == [""]


@simulated
async def test_blocks_without_a_pause_do_not_prevent_a_stop() -> None:
    async with cluster(1) as nodes:
        mill = nodes.ref(Mill, 1)
        await tell(mill.grind)
        await tell(mill.grind)
        await asyncio.sleep(1)
        async with asyncio.timeout(2):
            await nodes.running[0].stop(mill)
        assert await mill.ground() >= 10


@simulated
async def test_blocks_without_a_pause_do_not_prevent_a_move() -> None:
    async with cluster(1) as nodes:
        mills = [nodes.ref(Mill, key) for key in range(8)]
        for mill in mills:
            await mill.start_tasks()
        added = await nodes.add()
        async with asyncio.timeout(5):
            assert all(await asyncio.gather(*(mill.ground() for mill in mills)))
        assert any(nodes.owner(mill) is added for mill in mills)


@simulated
async def test_no_queued_message_runs_at_an_actor_that_a_background_call_has_failed() -> None:
    async with cluster(1) as nodes:
        brittle = nodes.ref(Brittle, 1)
        await tell(brittle.crack)
        assert not any(await asyncio.gather(*(brittle.began_broken() for _ in range(8))))

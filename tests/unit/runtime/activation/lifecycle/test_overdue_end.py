"""An activation that moves or is restarted ends completely, whenever its overdue turns are cancelled."""

from __future__ import annotations

import asyncio
import time

import pytest

from ringcast import DurableActor, Node, handler, using
from ringcast.runtime.node.restart import Restarts
from ringcast.testing import cluster, simulated

ITERATION = 0.4
"""Seconds for one iteration of the first node's event loop."""

ITERATIONS = 15
KEYS = range(6 * ITERATIONS)


class Diary(DurableActor[int], name="overdue.Diary"):
    """Changes its state as it stops, so its deactivation awaits the store."""

    @handler(read_only=True)
    async def read(self, iterations: int) -> None:
        for _ in range(iterations):
            await asyncio.sleep(0)

    async def stops(self) -> tuple[str, int]:
        return self.context.node_id, self.state

    async def on_stop(self, reason: str) -> None:
        self.state += 1


@simulated
async def test_a_cancellation_that_comes_just_after_the_last_turn_spares_the_deactivation() -> None:
    async def ask_all(node: Node) -> list[tuple[str, int]]:
        return await asyncio.gather(*(node.ref(Diary, key).stops() for key in KEYS))

    async def read_on_a_slow_loop(node: Node) -> None:
        # Some readers end in each iteration, and so also in the one in which the move becomes overdue.
        calls = [using(node.ref(Diary, key), timeout=600).read(key % ITERATIONS) for key in KEYS]
        reading = asyncio.gather(*calls, return_exceptions=True)
        while not reading.done():
            time.sleep(ITERATION)  # noqa: ASYNC251
            await asyncio.sleep(0)

    async with cluster(1) as c:
        before = await c.node(0).run(ask_all)
        await c.degrade_store(delay=0.01)
        await asyncio.gather(c.node(0).run(read_on_a_slow_loop), c.add())
        await c.settled()
        after = await c.node(0).run(ask_all)

    first_node = before[0][0]
    assert {stops for node, stops in after if node != first_node} == {1}


@simulated
async def test_an_actor_moves_if_it_is_cancelled_between_a_reader_and_the_next_turn() -> None:
    async def ask_behind_readers(node: Node) -> list[tuple[str, int]]:
        diaries = [using(node.ref(Diary, key), timeout=60) for key in KEYS]
        # Some readers end just as the move becomes overdue, and their mailboxes have not continued yet.
        reading = asyncio.gather(*(diaries[key].read(key % ITERATIONS) for key in KEYS), return_exceptions=True)
        asking = asyncio.gather(*(diary.stops() for diary in diaries))
        while not reading.done():
            time.sleep(ITERATION)  # noqa: ASYNC251
            await asyncio.sleep(0)
        return await asking

    async with cluster(1) as c:
        await asyncio.gather(*(c.ref(Diary, key).stops() for key in KEYS))
        answers, new = await asyncio.gather(c.node(0).run(ask_behind_readers), c.add())
        assert {stops for node, stops in answers if node == new.id} == {1}


class Watcher(Diary, name="overdue.Watcher"):
    @handler(background=True)
    async def watch(self, cleanup: float) -> None:
        try:
            await asyncio.sleep(1000)
        finally:
            await asyncio.sleep(cleanup)

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.5)
        await super().on_stop(reason)


@pytest.mark.parametrize(
    ("calls", "cleanup", "forced_after"),
    [
        pytest.param(50, 0, 0, id="while background calls are being cancelled"),
        pytest.param(1, 60, 5.2, id="during on_stop, with a background call that has outlived its 5 s"),
    ],
)
@simulated
async def test_a_forced_restart_spares_the_deactivation(calls: int, cleanup: float, forced_after: float) -> None:
    async def restart(node: Node) -> tuple[str, int]:
        watcher = node.ref(Watcher, 1)
        watching = asyncio.gather(*(watcher.watch(cleanup) for _ in range(calls)), return_exceptions=True)
        await asyncio.sleep(1)
        restarts = Restarts(node._instance.reports)
        if forced_after:
            restarts.begin("overdue.Watcher[1]", is_forced=False)
            await asyncio.sleep(forced_after)
        restarts.begin("overdue.Watcher[1]", is_forced=True)
        await watching
        await asyncio.sleep(cleanup)
        return await watcher.stops()

    async with cluster(1) as c:
        _, stops = await c.node(0).run(restart)
    assert stops == 1

"""Durable actors in a cluster in virtual time: their state comes along when their node is killed."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import CallError, StoreError, testing, using
from tests.unit.runtime.ledgers import Book, Clock

pytestmark = pytest.mark.slow


async def story() -> list[int]:
    """Add numbers, retrying with idempotency keys while nodes are killed; return the numbers added."""
    async with testing.cluster(3) as nodes:
        for number in range(40):
            if number % 10 == 5:
                await nodes.kill(nodes.owner(nodes.ref(Book, "b")))
            while True:
                try:
                    await using(nodes.ref(Book, "b"), idempotency_key=str(number)).add(number)
                except CallError, StoreError:
                    continue
                break
            if number % 10 == 8:
                for node in nodes.nodes:
                    if not node.is_running:
                        await nodes.start(node)
        return (await nodes.ref(Book, "b").read()).entries


@pytest.mark.parametrize("seed", range(3))
def test_acknowledged_writes_outlive_their_node(seed: int) -> None:
    assert testing.run(story, seed) == list(range(40))


async def reminders() -> int:
    """Set a reminder for every second and kill its node twice; return the number of ticks in 30 s."""
    async with testing.cluster(3) as nodes:
        await nodes.ref(Clock, "c").every("x", 1.0, "tick", "skip")
        for _ in range(2):
            await asyncio.sleep(10)
            await nodes.kill(nodes.owner(nodes.ref(Clock, "c")))
        await asyncio.sleep(10)
        return len(await nodes.ref(Clock, "c").read())


@pytest.mark.parametrize("seed", range(3))
def test_reminders_continue_elsewhere(seed: int) -> None:
    assert 18 <= testing.run(reminders, seed) <= 30


@testing.simulated
async def test_reminders_due_during_downtime_fire_at_once() -> None:
    async with testing.cluster(1) as nodes:
        await nodes.ref(Clock, "c").every("x", 5.0, "tick")
        await nodes.leave(0)
        await asyncio.sleep(10)
        await nodes.start(0)
        saves = nodes.node(0).stats
        assert await nodes.until(lambda: saves()["state_saves"] == 1, 1, "the tick that was missed") < 1

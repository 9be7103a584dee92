"""Which work skips the turn queue, and where an actor with tells waits in it. The time is virtual."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from benchmarks.overload.goodput import work
from ringcast import Actor, Node, tell, using
from ringcast._timing.clock import monotonic
from ringcast.testing import cluster, run

CHEAP = 0.00002
SLOW = 0.02

handled: defaultdict[Any, list[int]] = defaultdict(list)
"""The numbers of each actor's messages, in the order in which they have ended."""


class Sensor(Actor, name="rules.Sensor"):
    async def update(self, cost: float, wait: float = 0, number: int = 0) -> None:
        await work(wait, cost)
        handled[self.context.key].append(number)

    async def calibrate(self, cost: float, wait: float = 0, number: int = 0) -> None:
        await self.update(cost, wait, number)

    async def time_call_to(self, key: int | str) -> float:
        began = monotonic()
        await self.context.ref(Sensor, key).calibrate(0)
        return monotonic() - began


def play(program: Callable[[Node], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        async with cluster(1) as c:
            await c.node(0).run(program)

    handled.clear()
    run(main)


async def overload(node: Node, actors: int = 200) -> None:
    """Have the actors with the keys from 0 on wait in the queue, each with a slow tell."""
    for key in range(actors):
        await tell(node.ref(Sensor, key).update, SLOW)
    await asyncio.sleep(0.2)


async def longest_stall_until_handled(actors: int) -> float:
    longest = 0.0
    while len(handled) < actors:
        began = monotonic()
        await asyncio.sleep(0.01)
        longest = max(longest, monotonic() - began)
    return longest


def test_cheap_tells_are_neither_queued_nor_estimated() -> None:
    async def program(node: Node) -> None:
        await overload(node)
        keys = range(-300, 0)
        for key in keys:
            await tell(node.ref(Sensor, key).calibrate, CHEAP)
        await asyncio.sleep(0)
        assert all(key in handled for key in keys)
        costs = node._parts.host.turn_queue.costs  # pyright: ignore[reportPrivateUsage]
        assert costs.handlers["rules.Sensor", "calibrate"].started < 50

    play(program)


@pytest.mark.parametrize(
    "turns",
    [
        pytest.param(([(0, 0)] * 59 + [(0.1, 0)]) * 15, id="rarely-slow"),
        pytest.param([(0, 0)] * 100 + [(SLOW, 0)] * 100, id="becomes-slow"),
        pytest.param([(0, 0)] * 100 + [(0, 0.1)] * 100, id="begins-to-await"),
    ],
)
def test_tells_that_only_seem_cheap_do_not_hold_the_loop(turns: list[tuple[float, float]]) -> None:
    async def program(node: Node) -> None:
        await overload(node, 20)
        for key, (cost, wait) in enumerate(turns, start=20):
            await tell(node.ref(Sensor, key).calibrate, cost, wait)
        assert await longest_stall_until_handled(20 + len(turns)) < 0.8

    play(program)


def test_cheap_asks_skip_the_queue_only_for_a_part_of_their_timeout() -> None:
    async def program(node: Node) -> None:
        await overload(node, 20)
        calls = [using(node.ref(Sensor, "hot"), timeout=0.1).calibrate(CHEAP) for _ in range(800)]
        replies = asyncio.gather(*calls, return_exceptions=True)
        await asyncio.sleep(0)
        assert 400 < len(handled["hot"]) < 600
        await replies

    play(program)


def test_a_nested_call_does_not_wait_for_the_bulk_work_with_which_its_actor_is_queued() -> None:
    async def program(node: Node) -> None:
        await overload(node)
        assert await node.ref(Sensor, "caller").time_call_to(199) < 0.5

    play(program)


def test_a_nested_call_to_a_busy_actor_skips_the_queue() -> None:
    async def program(node: Node) -> None:
        await tell(node.ref(Sensor, "busy").update, 0, 0.5)
        call = asyncio.ensure_future(node.ref(Sensor, "caller").time_call_to("busy"))
        await asyncio.gather(*(node.ref(Sensor, key).calibrate(SLOW) for key in range(200)))
        assert await call < 1

    play(program)


@pytest.mark.parametrize(("before", "after"), [(20, 0), (20, 4)])
def test_an_ask_takes_the_tells_before_it_along(before: int, after: int) -> None:
    async def program(node: Node) -> None:
        await overload(node)
        sensor = node.ref(Sensor, "visited")
        for number in range(-before, 0):
            await tell(sensor.update, SLOW, number=number)
        call = asyncio.ensure_future(using(sensor, timeout=2).calibrate(0))
        await asyncio.sleep(0)
        for number in range(1, after + 1):
            await tell(sensor.update, SLOW, number=number)
        await call
        await sensor.calibrate(0, number=after + 1)
        assert handled["visited"] == list(range(-before, after + 2))

    play(program)

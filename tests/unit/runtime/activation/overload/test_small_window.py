"""An overloaded node leaves time for its replies even if flow control hides most of the waiting calls from it."""

from __future__ import annotations

import asyncio

import pytest

from benchmarks.overload.goodput import Desk, compute
from ringcast import CallError, MailboxFull, Node, NodeConfig, tell, using
from ringcast.testing import cluster, simulated

TURN = 0.01
TIMEOUT = 1.5
LOAD = 4
CALLS = 2000


async def is_answered_in_time(node: Node, number: int, key: int) -> bool:
    await asyncio.sleep(number * TURN / LOAD)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + TIMEOUT
    try:
        await using(node.ref(Desk, key), timeout=TIMEOUT).serve(0.02, TURN)
    except CallError:
        return False
    return loop.time() <= deadline


@simulated
async def test_a_burst_that_waits_at_its_caller_leaves_time_for_the_replies() -> None:
    answers: list[bool] = []

    async def do_other_work(node: Node) -> None:
        while not answers:
            compute(0.01)
            await asyncio.sleep(0)

    async def make_calls(node: Node) -> None:
        answers.extend(
            await asyncio.gather(*(is_answered_in_time(node, number, number % 60) for number in range(CALLS)))
        )

    async with cluster(1, config=NodeConfig(link_in_flight_bytes=65_536)) as c:
        caller = await c.add(hosts=[])
        await c.settled()
        await asyncio.gather(c.node(0).run(do_other_work), caller.run(make_calls))

    second_half = answers[CALLS // 2 :]
    capacity = len(second_half) / LOAD
    assert sum(second_half) >= 0.7 * capacity


@simulated
async def test_many_idle_actors_answer_while_a_slow_one_fills_the_window() -> None:
    async def make_calls(node: Node) -> None:
        slow = using(node.ref(Desk, "slow"), timeout=600)
        await slow.serve(0, 0)
        await asyncio.gather(*(tell(slow.serve, 1, 0) for _ in range(100)))
        await asyncio.sleep(0.5)
        answers = await asyncio.gather(*(is_answered_in_time(node, 0, key) for key in range(100)))
        assert all(answers)

    async with cluster(1, config=NodeConfig(link_in_flight_bytes=65_536)) as c:
        caller = await c.add(hosts=[])
        await c.settled()
        await caller.run(make_calls)


@simulated
async def test_held_calls_are_not_rejected_while_all_meet_their_deadlines() -> None:
    async def make_calls(node: Node) -> None:
        desk = using(node.ref(Desk, "slow"), timeout=10)
        await desk.serve(0, 0)
        # Another actor keeps the link under backpressure throughout.
        blocked = using(node.ref(Desk, "blocked"), timeout=600)
        await tell(blocked.serve, 15, 0)
        await asyncio.gather(*(tell(blocked.serve, 0, 0) for _ in range(100)))
        await asyncio.sleep(0.5)
        burst = asyncio.gather(*(desk.serve(0.05, 0) for _ in range(180)))
        await asyncio.sleep(5)
        await asyncio.gather(burst, desk.serve(0, 0))

    async with cluster(1, config=NodeConfig(link_in_flight_bytes=65_536)) as c:
        caller = await c.add(hosts=[])
        await c.settled()
        await caller.run(make_calls)


@simulated
async def test_a_call_that_has_grown_old_at_its_caller_gives_way_once_another_has_expired_there() -> None:
    async def make_calls(node: Node) -> None:
        desk = using(node.ref(Desk, "slow"), timeout=600)
        await desk.serve(0, 0)
        # Another actor keeps the link under backpressure throughout.
        blocked = using(node.ref(Desk, "blocked"), timeout=600)
        await tell(blocked.serve, 15, 0)
        await asyncio.gather(*(tell(blocked.serve, 0, 0) for _ in range(100)))
        await asyncio.sleep(0.5)

        # These use up the few messages that the actor may still get, so further calls are held for 8 s.
        ahead = asyncio.gather(desk.serve(8, 0), *(desk.serve(0, 0) for _ in range(20)))
        await asyncio.sleep(0.1)
        old_call = asyncio.ensure_future(using(desk, timeout=10).serve(0, 0))
        with pytest.raises(MailboxFull, match="within its time limit"):
            await using(desk, timeout=6).serve(0, 0)

        await desk.serve(0, 0)
        with pytest.raises(MailboxFull):
            await old_call
        await ahead

    async with cluster(1, config=NodeConfig(link_in_flight_bytes=65_536)) as c:
        caller = await c.add(hosts=[])
        await c.settled()
        await caller.run(make_calls)

"""No call fails in a rolling release, and none runs twice, although some nodes are slow for seconds meanwhile."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import Counter
from typing import Any

import pytest

from ringcast import Actor, CallError, DurableActor, Node, NodeConfig, using
from ringcast.testing import Cluster, ClusterNode, Quality, cluster, run, simulated

KEYS = range(16)
BLOCKED = 4.0
"""Seconds for which a loop is blocked at most: longer than a handshake may take."""

AWAKE = 0.05
"""Seconds between two blocks. Without them, two would add up to more than the 5 s that a leaving node waits."""

FAR = 0.4
"""Seconds by which the packets to a node are delayed otherwise, so that it also gets its views late."""

ran = Counter[int]()


class Desk(Actor, name="slow_release.Desk"):
    async def take(self, token: int, seconds: float) -> int:
        ran[token] += 1
        await asyncio.sleep(seconds)
        return token


class Book(DurableActor[int], name="slow_release.Book"):
    async def take(self, token: int, seconds: float) -> int:
        ran[token] += 1
        await asyncio.sleep(seconds)
        self.state += 1
        return token


async def failures_in_a_release(seed: int, split_brain: str) -> list[str]:
    """Replace replicas of one to three workers in turn, while each worker calls and one is slow."""
    rng, tokens, failed = random.Random(seed), itertools.count(), list[str]()
    workers, callers = rng.randint(1, 3), dict[ClusterNode, asyncio.Future[None]]()
    ran.clear()

    async def serve(one: ClusterNode) -> None:
        async def call(node: Node) -> None:
            while one in callers:
                token = next(tokens)
                ref: Any = node.ref(rng.choice((Desk, Book)), rng.choice(KEYS))
                try:
                    assert await ref.take(token, rng.choice((0, 0, 0.1))) == token
                    assert ran[token] == 1
                except CallError as error:
                    failed.append(f"{c.now:.2f} {one.id}: {error}")
                await asyncio.sleep(rng.uniform(0, 0.6))

        await asyncio.gather(*(one.run(call) for _ in range(3)))

    async def begin() -> ClusterNode:
        one = await c.add()
        callers[one] = asyncio.ensure_future(serve(one))
        return one

    async def end(one: ClusterNode) -> None:
        await callers.pop(one)
        await c.leave(one)

    async def strain() -> None:
        while True:
            one, seconds = rng.choice(c.running), rng.uniform(0, BLOCKED)
            if rng.random() < 0.5:
                await c.block(one, seconds)
                await asyncio.sleep(AWAKE)
            else:
                for other in c.running:
                    await c.degrade(other, one, Quality(delay=FAR))
            await asyncio.sleep(seconds)
            await c.heal()

    # Classes that other tests have imported would change the size of each view, and with it the timing of a seed.
    async with cluster(2 * workers, split_brain=split_brain, hosts=[__name__]) as c:
        old = list(c.running)
        callers.update({one: asyncio.ensure_future(serve(one)) for one in old})
        straining = asyncio.ensure_future(strain())
        while old:
            await asyncio.gather(*(begin() for _ in range(workers)))
            await asyncio.sleep(rng.uniform(0, 2))
            await asyncio.gather(*(end(old.pop()) for _ in range(workers)))
        straining.cancel()
        await asyncio.gather(*(callers.pop(one) for one in list(callers)))
    return failed


@pytest.mark.parametrize("split_brain", ["store", "majority"])
@pytest.mark.parametrize("seed", [pytest.param(n, marks=() if n in (1, 8) else pytest.mark.slow) for n in range(20)])
def test_no_call_fails(seed: int, split_brain: str) -> None:
    assert run(lambda: failures_in_a_release(seed, split_brain), seed=seed) == []


async def seconds_to_leave(c: Cluster, *nodes: int) -> float:
    began = c.now
    await asyncio.gather(*map(c.leave, nodes))
    return max(entry.now for entry in c.sim.log if entry.event == "node has left") - began


def desk_at(c: Cluster, owner: int, caller: int) -> Desk:
    return next(ref for key in range(99) if c.owner(ref := c.node(caller).ref(Desk, key)) is c.node(owner))


@pytest.mark.parametrize("split_brain", ["store", "majority"])
@pytest.mark.parametrize("together", [(0,), (0, 1)])
def test_a_leave_waits_for_no_peer_that_is_well(split_brain: str, together: tuple[int, ...]) -> None:
    async def leave() -> float:
        async with cluster(5, split_brain=split_brain) as c:
            await asyncio.gather(*(desk_at(c, owner, caller).take(0, 0) for owner in (0, 1) for caller in range(5)))
            return await seconds_to_leave(c, *together)

    assert run(leave) < 1


@simulated
async def test_a_leave_waits_for_a_blocked_peer_for_seconds_only() -> None:
    async with cluster(3) as c:
        await desk_at(c, 0, 1).take(0, 0)
        await c.block(1, 20)
        assert await seconds_to_leave(c, 0) < 7


@simulated
async def test_a_leave_does_not_wait_for_byes_after_its_removal_has_failed() -> None:
    async with cluster(3, split_brain="majority") as c:
        await desk_at(c, 0, 1).take(0, 0)
        await c.pause(1)
        assert await seconds_to_leave(c, 0) < 15
        await c.kill(1)
        await c.kill(2)


@pytest.mark.parametrize("split_brain", ["store", "majority"])
def test_late_calls_are_passed_on_through_a_node_that_leaves_next(split_brain: str) -> None:
    async def release() -> None:
        async with cluster(5, split_brain=split_brain) as c:
            await asyncio.gather(*(desk_at(c, *pair).take(0, 0) for pair in itertools.combinations(range(3), 2)))
            desks = [c.node(2).ref(Desk, key) for key in range(60) if c.owner(c.ref(Desk, key)) is c.node(0)]
            await c.degrade(2, 0, Quality(delay=1.5))
            late = asyncio.gather(*(using(desk, timeout=20).take(1, 0) for desk in desks))
            await asyncio.sleep(0.002)
            first = asyncio.ensure_future(c.leave(0))
            await asyncio.sleep(1.3)
            await asyncio.gather(first, c.leave(1))
            assert await late == [1] * len(desks)

    run(release, seed=1)


@simulated
async def test_the_reply_to_a_forwarded_call_waits_for_a_connection_to_its_caller() -> None:
    async with cluster(3) as c:
        desks = [c.node(1).ref(Desk, key) for key in range(40) if c.owner(c.ref(Desk, key)) is c.node(0)]
        working = asyncio.gather(*(desk.take(0, 0.5) for desk in desks))
        waiting = asyncio.gather(*(using(desk, timeout=20).take(1, 0) for desk in desks))
        await asyncio.sleep(0.1)
        await c.reset(1, 2)
        await asyncio.sleep(0.1)
        await c.block(1, BLOCKED)
        await c.leave(0)
        assert await waiting == [1] * len(desks)
        await working


@simulated
async def test_that_reply_is_sent_again_if_its_caller_never_used_the_connection() -> None:
    async with cluster(3) as c:
        desks = [c.node(1).ref(Desk, key) for key in range(40) if c.owner(c.ref(Desk, key)) is c.node(0)]
        other = desk_at(c, 2, 1)
        working = asyncio.gather(*(desk.take(0, 3) for desk in desks))
        forwarded = asyncio.gather(*(using(desk, timeout=20).take(1, 0) for desk in desks))
        await asyncio.sleep(0.1)
        leaving = asyncio.ensure_future(c.leave(0))
        await asyncio.sleep(1.9)
        await c.reset(1, 2)
        await asyncio.sleep(0.1)

        # Node 2 accepts a connection and replies on it. It breaks before node 1 has got the answer to its hello.
        await c.degrade(2, 1, Quality(delay=0.7, jitter=0))
        dialling = asyncio.ensure_future(other.take(0, 0))
        await asyncio.sleep(1.3)
        await c.reset(1, 2)
        await c.heal()
        assert await forwarded == [1] * len(desks)
        await asyncio.gather(working, leaving, dialling)


@pytest.mark.parametrize(("seconds", "is_cancelled"), [(2, False), (30, True)])
@simulated
async def test_a_moving_turn_gets_back_the_time_of_a_blocked_loop(seconds: float, is_cancelled: bool) -> None:
    # With so short a drain, the blocked loop outlasts all the time that a moving call has.
    async with cluster(1, hosts=[__name__], config=NodeConfig(drain_timeout=1)) as c:
        calls = [using(c.ref(Book, key), timeout=60).take(0, seconds) for key in KEYS]
        outcomes = asyncio.gather(*calls, return_exceptions=True)
        await asyncio.sleep(0.1)
        await c.add()
        await asyncio.sleep(0.1)
        await c.block(0, BLOCKED)
        assert any(isinstance(outcome, CallError) for outcome in await outcomes) == is_cancelled

"""Uneven calls are neither paced nor rejected while the event loop has time for all of them."""

from __future__ import annotations

import asyncio
import random
import time

import pytest

from benchmarks.overload.goodput import Desk, Trial, Workload, compute
from ringcast import CallTimeout, Node, using
from ringcast.runtime.activation.overload.controller import OverloadController
from ringcast.runtime.activation.overload.demand import LoopDemand
from ringcast.testing import cluster, run, simulated

MEAN_COST = 0.01


async def count_timeouts(node: Node, load: float, wait: float, costs: list[float]) -> int:
    """Make calls at random times. A rejection raises."""

    async def times_out(key: int, arrival: float, cost: float) -> bool:
        await asyncio.sleep(arrival)
        try:
            await using(node.ref(Desk, key), timeout=1).serve(wait, cost)
        except CallTimeout:
            return True
        return False

    rng = random.Random(1)
    arrivals = sorted(rng.uniform(0, sum(costs) / load) for _ in costs)
    return sum(await asyncio.gather(*map(times_out, range(len(costs)), arrivals, costs, strict=True)))


@pytest.mark.parametrize(("is_remote", "seed"), [(False, 1), (False, 2), (True, 3)])
@simulated
async def test_uneven_calls_with_long_awaits_are_not_rejected(is_remote: bool, seed: int) -> None:
    costs = [9.1 * MEAN_COST] * 80 + [0.1 * MEAN_COST] * 720
    random.Random(seed).shuffle(costs)
    async with cluster(1) as c:
        caller = await c.add(hosts=[]) if is_remote else c.node(0)
        await c.settled()
        timeouts = await caller.run(lambda node: count_timeouts(node, 0.8, 0.3, costs))
    assert timeouts <= 0.02 * len(costs)


@pytest.mark.parametrize("seed", [1, 3, 15, 18])
@simulated
async def test_several_expensive_calls_in_a_row_are_not_taken_for_overload(seed: int) -> None:
    costs = [9.1 * MEAN_COST] * 50 + [0.1 * MEAN_COST] * 450
    random.Random(seed).shuffle(costs)
    async with cluster(1) as c:
        assert await c.node(0).run(lambda node: count_timeouts(node, 0.9, 0.1, costs)) == 0


@pytest.mark.parametrize("backed_up", [1, 4])
@simulated
async def test_backlogs_of_actors_that_only_wait_cause_no_rejections_for_others(backed_up: int) -> None:
    async def call_slow_service(node: Node, key: int, arrival: float) -> None:
        await asyncio.sleep(arrival)
        await using(node.ref(Desk, key), timeout=0.3).serve(0.1, 0.0)

    async def make_calls(node: Node) -> None:
        costs = [9.1 * MEAN_COST] * 50 + [0.1 * MEAN_COST] * 450
        random.Random(1).shuffle(costs)
        calls = [call_slow_service(node, key, 0.05 * number) for key in range(-backed_up, 0) for number in range(140)]
        backlog = asyncio.gather(*calls, return_exceptions=True)
        assert await count_timeouts(node, 0.7, 0.2, costs) == 0
        assert any(isinstance(outcome, CallTimeout) for outcome in await backlog)

    async with cluster(1) as c:
        await c.node(0).run(make_calls)


@pytest.mark.parametrize(("is_remote", "seconds"), [(False, 0.5), (True, 0.4)])
@simulated
async def test_no_call_fails_while_the_loop_catches_up_after_stalls(is_remote: bool, seconds: float) -> None:
    async def stall(node: Node) -> None:
        for _ in range(2):
            await asyncio.sleep(2)
            compute(seconds)

    async def make_calls(node: Node) -> None:
        assert await count_timeouts(node, 0.8, 0.1, [MEAN_COST] * 600) == 0

    async with cluster(1) as c:
        caller = await c.add(hosts=[]) if is_remote else c.node(0)
        await c.settled()
        await asyncio.gather(caller.run(make_calls), c.node(0).run(stall))


@pytest.mark.parametrize(
    ("workload", "load"),
    [(Workload(turn=MEAN_COST, is_remote=True), 0.9), (Workload(turn=MEAN_COST, wait=0.02), 0.85)],
)
def test_other_work_in_each_iteration_causes_no_rejections(workload: Workload, load: float) -> None:
    trial = Trial(workload, load, other_work=0.005, burst=10, calm=4)
    assert run(trial.measure) == (1, 1)


@simulated
async def test_handlers_that_wait_for_most_of_their_timeout_are_not_paced() -> None:
    async def call(node: Node, key: int) -> float:
        await asyncio.sleep(key / 45)
        began = time.monotonic()
        await using(node.ref(Desk, key), timeout=5).serve(3, 0.3 if key in (0, 100) else 0.019)
        return time.monotonic() - began

    async def make_calls(node: Node) -> None:
        assert max(await asyncio.gather(*(call(node, key) for key in range(500)))) < 4.5
        assert not (await node._instance.reports.report()).get("overload")

    async with cluster(1) as c:
        await c.node(0).run(make_calls)


def test_unused_time_absorbs_a_bunch_of_calls_but_not_a_lasting_excess() -> None:
    demand = LoopDemand(now=0)
    demand.add(1.8, now=100, turn_share=1)
    assert not demand.is_excessive
    demand.add(1.8, now=101, turn_share=1)
    assert demand.is_excessive


@pytest.mark.parametrize(("turn_share", "is_still_paced"), [(1, False), (0.5, True)])
def test_pacing_ends_soon_after_a_flood_of_any_size(turn_share: float, is_still_paced: bool) -> None:
    controller = OverloadController(on_change=lambda: None)
    controller.on_slow_loop(now=0, since=0)
    controller.on_work(1000, now=0, turn_share=1)
    controller.on_work(0, now=1.5, turn_share=turn_share)
    assert controller.is_pacing
    controller.on_empty_queue(now=1.5)
    assert controller.is_pacing == is_still_paced

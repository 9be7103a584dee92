"""More calls never make a node finish much less, it says why it rejects some, and it recovers afterwards."""

from __future__ import annotations

import asyncio
import random
import time
from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from benchmarks.overload.goodput import ROWS, Desk, Trial, meets_goals
from ringcast import Node, using
from ringcast.runtime.activation.overload.turn_queue import TurnQueue
from ringcast.testing import cluster, run, simulated
from tests.unit.runtime.reports.office import overview

OF_ACTORS = [name for name, workload in ROWS.items() if workload.cls is not None]


@pytest.mark.parametrize("row", ["hot", "remote", "awaiting", "read-only-hot", "shared-commits", "tasks", "nested"])
def test_a_busy_loop_keeps_answering_at_twice_its_capacity(row: str) -> None:
    trial = Trial(replace(ROWS[row], turn=0.015), load=2, other_work=0.005, calm=6)
    goodput = run(trial.measure)
    assert meets_goals(trial, goodput), goodput


@pytest.mark.slow
@pytest.mark.parametrize(("load", "other_work"), [(0.5, 0.005), (2, 0), (2, 0.005), (10, 0)])
@pytest.mark.parametrize("row", OF_ACTORS)
def test_each_kind_of_call_meets_its_goals(row: str, load: float, other_work: float) -> None:
    trial = Trial(ROWS[row], load, other_work)
    goodput = run(trial.measure)
    assert meets_goals(trial, goodput), goodput


def check_drawn_workload(seed: int, *, stalling_turns: int) -> None:
    """Check the calls that arrive after the burst's first turns, which start unmeasured and so stall the loop."""
    rng = random.Random(seed)
    workload = replace(
        ROWS[rng.choice(["many", "durable", "read-only", "shared-commits", "tasks", "nested"])],
        keys=rng.choice([50, 5000]),
        wait=rng.choice([0, rng.uniform(0.001, 0.1)]),
        turn=rng.uniform(0.005, 0.03),
        is_remote=rng.random() < 0.5,
    )
    burst = 6 + stalling_turns * workload.turn
    trial = Trial(workload, rng.uniform(1.2, 6), rng.choice([0, rng.uniform(0.002, 0.012)]), burst=burst, seed=seed)
    goodput = run(trial.measure)
    assert goodput.burst >= 0.45, (trial, goodput)
    assert goodput.after >= 0.99, (trial, goodput)


@pytest.mark.slow
@pytest.mark.parametrize("workload", [*range(20), 1002, 592042951, 605185680])
def test_most_workloads_are_served_well_after_their_first_100_turns(workload: int) -> None:
    check_drawn_workload(workload, stalling_turns=100)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [500976769])
def test_no_drawn_workload_collapses(seed: int) -> None:
    # A flood is recognized by 100 timed turns. With this seed, 173 others start before any turn is timed.
    check_drawn_workload(seed, stalling_turns=300)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1002, 592042951])
def test_a_planted_collapse_is_found(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TurnQueue, "_begin_overload", lambda *_: None)
    with pytest.raises(AssertionError, match=r">= 0\.45"):
        check_drawn_workload(seed, stalling_turns=300)


async def overload(node: Node, keys: int = 400) -> None:
    async def call(key: int) -> None:
        await asyncio.sleep(key * 0.01)
        await using(node.ref(Desk, key % keys), timeout=1).serve(0.02, 0.02)

    await asyncio.gather(*map(call, range(400)), return_exceptions=True)


@simulated
async def test_the_log_and_the_status_name_the_overload_and_its_handler() -> None:
    async with cluster(2) as c:
        await asyncio.gather(c.node(0).run(overload), c.node(1).run(overload))
        findings = (await overview(c.node(0)))["attention"]
        assert [finding["rule"] for finding in findings] == ["overloaded"] * 2
        assert all("above all overload.Desk.serve. Send less" in finding["detail"] for finding in findings)
        warnings = [str(entry) for entry in c.sim.log if entry.level == "warning"]
        assert len(warnings) == 2
        assert all("node is overloaded" in line and "overload.Desk.serve" in line for line in warnings)
        await asyncio.sleep(65)
        assert (await overview(c.node(0)))["attention"] == []


@simulated
async def test_the_log_names_a_hot_actor() -> None:
    async with cluster(1) as c:
        await c.node(0).run(lambda node: overload(node, keys=1))
        (warning,) = [str(entry) for entry in c.sim.log if entry.level == "warning"]
        assert "an actor is overloaded" in warning
        assert "overload.Desk[0]" in warning


@simulated
async def test_calls_that_cost_less_than_queueing_are_answered_at_once() -> None:
    async def calls(node: Node) -> None:
        overloading = asyncio.create_task(overload(node))
        await asyncio.sleep(3)
        began = asyncio.get_running_loop().time()
        await asyncio.gather(*(using(node.ref(Desk, -key), timeout=1).read(0, 0.00001) for key in range(1, 2000)))
        assert asyncio.get_running_loop().time() - began < 0.2
        await overloading

    async with cluster(1) as c:
        await c.node(0).run(calls)


@pytest.mark.parametrize("idle", [0.5, 10])
@simulated
async def test_quick_calls_are_not_judged_by_an_earlier_overload(idle: float) -> None:
    async def calls(node: Node) -> None:
        await overload(node)
        await asyncio.sleep(idle)
        await asyncio.gather(*(using(node.ref(Desk, key), timeout=1).read(0.01, 0) for key in range(500)))

    async with cluster(1) as c:
        await c.node(0).run(calls)


@pytest.mark.slow
async def test_the_watchdog_blames_no_handler_for_many_short_turns() -> None:
    async with Node(discovery=[], cluster=f"goodput-{time.time_ns()}") as node:
        with capture_logs() as log:
            # They all start before the first computes, so the turn queue cannot spread them out.
            await asyncio.gather(*(using(node.ref(Desk, key), timeout=600).serve(1, 0.01) for key in range(250)))
    (event,) = [entry["event"] for entry in log if "event loop" in entry["event"]]
    assert "no single one blocks it" in event

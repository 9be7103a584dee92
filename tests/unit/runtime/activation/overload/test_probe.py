"""What a node concludes from the delays of its event loop."""

from __future__ import annotations

import asyncio

import pytest

from benchmarks.overload.goodput import compute
from ringcast import Node
from ringcast.runtime.activation.overload.controller import OverloadController
from ringcast.runtime.activation.overload.probe import LoopProbe
from ringcast.testing import cluster, simulated


async def other_work_after(timeouts: list[float], stalls: list[float], *, is_of_turns: bool = False) -> list[float]:
    """Stall a watched loop. Return the other work that the probe reported each time that it found the loop slow."""
    reported: list[float] = []

    async def watch(node: Node) -> None:
        probe = LoopProbe(node._parts.host.runners, OverloadController(lambda: None), reported.append)
        for timeout in timeouts:
            probe.watch(timeout)
        for seconds in stalls:
            compute(seconds)
            probe.turn_seconds = seconds if is_of_turns else 0
            assert probe.is_held_up == is_of_turns, "a missed deadline counts before the timer has fired"
            await asyncio.sleep(0.001)
        await asyncio.sleep(1)
        assert not probe.is_running

    async with cluster(1) as c:
        await c.node(0).run(watch)
    return reported


@simulated
async def test_a_short_delay_does_not_matter_to_a_patient_call() -> None:
    assert await other_work_after([10], [0.3]) == []


@simulated
async def test_a_later_call_with_a_short_timeout_counts() -> None:
    assert await other_work_after([10, 1], [0.3]) == [0]


@simulated
async def test_other_work_counts_twice_but_only_if_it_lasts() -> None:
    assert await other_work_after([1], [0.32, 0.32]) == pytest.approx([0, 0.6], abs=0.01)


@simulated
async def test_timed_turns_are_no_other_work() -> None:
    assert await other_work_after([1], [0.3, 0.3], is_of_turns=True) == [0, 0]

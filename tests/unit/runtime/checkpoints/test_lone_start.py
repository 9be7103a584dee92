"""Machines that start alone: where the rule applies, and where it ends. tests/lan/lone_story.py generates more."""

from __future__ import annotations

import asyncio

import pytest

from ringcast.runtime.checkpoints import lone_start
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.checkpoints.test_checkpoints import Knob

both_modes = pytest.mark.parametrize("mode", ["majority", "continue"])


async def miss_a_value(c: Cluster) -> None:
    """Stop all nodes but the first, which then saves a value. They will have no link when they start again."""
    await c.ref(Knob, 1).save("common")
    for node in c.nodes[1:]:
        await c.leave(node)
    await c.ref(Knob, 1).save("missed")
    await c.partition(*([node] for node in c.nodes))
    await asyncio.sleep(2)  # the simulated clocks differ by up to a second


async def start_and_save(c: Cluster, number: int) -> None:
    await c.start(number)
    await c.node(number).ref(Knob, 1).save("alone")


async def value_after_meeting(c: Cluster) -> object:
    await c.heal()
    await c.settled(60)
    await asyncio.sleep(1)
    assert not [name for name in c.sim.machine("node-1").disk.names() if name.startswith("provisional")]
    return await c.ref(Knob, 1).load()


@both_modes
@pytest.mark.parametrize(
    ("limit", "seconds", "kept"),
    [
        (None, 0, "missed"),
        (8, 8, "alone"),
        pytest.param(None, 530, "missed", marks=pytest.mark.slow),
        pytest.param(None, 600, "alone", marks=pytest.mark.slow),
    ],
)
@simulated
async def test_a_missed_value_is_protected_for_a_limited_time(
    monkeypatch: pytest.MonkeyPatch, mode: str, limit: float | None, seconds: float, kept: str
) -> None:
    if limit is not None:
        monkeypatch.setattr(lone_start, "LONE_START_LIMIT", limit)
    async with cluster(2, data_dir="/data", split_brain=mode, expect=1) as c:
        await miss_a_value(c)
        await start_and_save(c, 1)
        await asyncio.sleep(seconds)
        assert await value_after_meeting(c) == kept
        discarded = [entry.values["actor"] for entry in c.sim.log if "is discarded" in entry.event]
        assert discarded == ["checkpoints.Knob[1]"]


@both_modes
@pytest.mark.parametrize(("is_other_off", "kept"), [(False, "missed"), (True, "alone")])
@simulated
async def test_a_reboot_changes_no_outcome(mode: str, is_other_off: bool, kept: str) -> None:
    async with cluster(2, data_dir="/data", split_brain=mode, expect=1) as c:
        await miss_a_value(c)
        if is_other_off:
            await c.leave(0)
        await start_and_save(c, 1)
        await c.power_off(1)
        await asyncio.sleep(2)
        if is_other_off:
            await c.start(0)
        await c.start(1)
        assert await value_after_meeting(c) == kept


@both_modes
@pytest.mark.parametrize("is_first", [False, True])
@simulated
async def test_of_two_lone_machines_the_one_that_started_first_prevails(mode: str, is_first: bool) -> None:
    async with cluster(2, data_dir="/data", split_brain=mode, expect=1) as c:
        await miss_a_value(c)
        await c.leave(0)
        for number in (1, 0) if is_first else (0, 1):
            await c.start(number)
        for number in 0, 1:
            await c.node(number).ref(Knob, 1).save(number)
        assert await value_after_meeting(c) == int(is_first)


@simulated
async def test_machines_that_have_met_each_other_are_not_alone() -> None:
    async with cluster(3, data_dir="/data", split_brain="continue") as c:
        await miss_a_value(c)
        await c.heal()
        await c.partition([0], [1, 2])
        await c.start(1)
        await start_and_save(c, 2)
        assert await value_after_meeting(c) == "alone"


@pytest.mark.parametrize("seconds", [0, 0.002, 0.01])
@simulated
async def test_a_meeting_that_is_cut_short_loses_nothing(seconds: float) -> None:
    async with cluster(2, data_dir="/data", split_brain="continue") as c:
        await miss_a_value(c)
        await start_and_save(c, 1)
        await c.heal()
        await c.node(1).run(lambda node: node.wait_for_members(2, 60))
        await asyncio.sleep(seconds)
        await c.partition([0], [1])
        await asyncio.sleep(12)
        await c.node(1).ref(Knob, 2).save("it does not wait for the lost node")
        assert await value_after_meeting(c) == "missed"

"""What follows when a node hears of its removal and loses contact again, and what follows a brief dropout."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from ringcast import Actor, NodeConfig, using
from ringcast.testing import Cluster, cluster, simulated
from tests.sick_machines import until_one_starts_over

from .addresses import give_new_address

KEYS = 12
slow = pytest.mark.slow
with_and_without_disks = pytest.mark.parametrize("data_dir", [None, "/data"])

# With `hosts`, no durable class of another test makes the nodes open the default store.
storeless_cluster = partial(cluster, store=None, hosts=[__name__])


class Tap(Actor, name="lan.Tap"):
    async def touch(self) -> None: ...


async def keys_served(c: Cluster, number: int) -> int:
    calls = [using(c.node(number).ref(Tap, key), timeout=1).touch() for key in range(KEYS)]
    return (await asyncio.gather(*calls, return_exceptions=True)).count(None)


async def remove_last_node(c: Cluster) -> None:
    """Leave node 2 cut off and aware of its removal, for longer than it applies to a silent cluster."""
    await c.partition([0, 1], [2])
    await asyncio.sleep(5)
    await c.heal()
    assert await until_one_starts_over([c.node(2)], 10)
    await c.partition([0, 1], [2])
    await asyncio.sleep(12)
    assert len(c.node(0).members) == 2


@pytest.mark.parametrize("data_dir", [None, pytest.param("/data", marks=slow)])
@simulated
async def test_a_removed_node_serves_nothing_and_rejoins_soon_after_the_repair(data_dir: str | None) -> None:
    async with storeless_cluster(3, data_dir=data_dir) as c:
        await remove_last_node(c)
        await asyncio.sleep(25)
        assert [await keys_served(c, number) for number in range(3)] == [KEYS, KEYS, 0]
        await c.heal()
        await c.settled(4)


@slow
@with_and_without_disks
@pytest.mark.parametrize("ending", ["leave", "power_off"])
@simulated
async def test_all_machines_serve_after_a_restart(data_dir: str | None, ending: str) -> None:
    async with storeless_cluster(3, data_dir=data_dir) as c:
        await remove_last_node(c)
        await asyncio.gather(*map(getattr(c, ending), range(3)))
        await c.heal()
        async with asyncio.timeout(10):
            await asyncio.gather(*map(c.start, range(3)))
            await c.settled()


@slow
@with_and_without_disks
@pytest.mark.parametrize("ending", ["leave", "kill"])
@simulated
async def test_the_survivor_serves_once_the_others_ports_refuse(data_dir: str | None, ending: str) -> None:
    async with storeless_cluster(3, data_dir=data_dir) as c:
        await remove_last_node(c)
        await asyncio.gather(*map(getattr(c, ending), range(2)))
        await c.heal()
        await c.settled(4)
        assert await keys_served(c, 2) == KEYS


@slow
@pytest.mark.parametrize(("data_dir", "returning"), [(None, 1), (None, 2), ("/data", 2)])
@simulated
async def test_the_others_lose_power_and_return(data_dir: str | None, returning: int) -> None:
    async with storeless_cluster(3, data_dir=data_dir) as c:
        await remove_last_node(c)
        await asyncio.gather(c.power_off(0), c.power_off(1))
        await c.heal()
        async with asyncio.timeout(6):
            await asyncio.gather(*map(c.start, range(returning)))
            await c.settled()


@slow
@pytest.mark.parametrize(
    ("ending", "options", "returning"),
    [
        ("power_off", {}, 0),
        ("power_off", {"data_dir": "/data"}, 0),
        ("power_off", {"data_dir": "/data"}, 1),  # It remembers a view of two voters, and is no majority of that.
        ("kill", {"config": NodeConfig(trust_refused=False)}, 0),
    ],
)
@simulated
async def test_without_proof_the_survivor_waits_to_be_dissolved(
    ending: str, options: dict[str, Any], returning: int
) -> None:
    async with storeless_cluster(3, **options) as c:
        survivor = c.node(2).node
        await remove_last_node(c)
        await asyncio.gather(*map(getattr(c, ending), range(2)))
        await c.heal()
        await asyncio.sleep(40)
        assert any(f"ringcast dissolve --node {survivor.address} {survivor.id}" in str(line) for line in c.sim.log)
        starts = asyncio.gather(*map(c.start, range(returning)))
        await asyncio.sleep(20)
        assert await keys_served(c, 2) == 0

        survivor._membership.dissolve("an operator says so")
        async with asyncio.timeout(6):
            await starts
            await c.settled()
        assert await keys_served(c, 2) == KEYS


@slow
@pytest.mark.parametrize("remedy", ["start", "dissolve"])
@simulated
async def test_a_node_that_missed_its_removal_waits_for_peers_that_left_with_their_votes(remedy: str) -> None:
    async with storeless_cluster(3, data_dir="/data") as c:
        sleeper = c.node(2).node
        await c.suspend(2)
        await c.until(lambda: len(c.node(0).members) == 2, 20, "the removal")
        await c.leave(0)
        await c.leave(1)
        await asyncio.sleep(5)
        await c.resume(2)
        await asyncio.sleep(40)
        assert await keys_served(c, 2) == 0
        command = f"ringcast dissolve --node {sleeper.address} {sleeper.id}"
        assert any(command in line.values.get("waits_for", "") for line in c.sim.log)

        async with asyncio.timeout(15):
            if remedy == "start":
                await asyncio.gather(c.start(0), c.start(1))
            else:
                sleeper._membership.dissolve("an operator says so")
            await c.settled()
        assert await keys_served(c, 2) == KEYS


@slow
@simulated
async def test_with_continue_a_removed_node_serves_alone() -> None:
    async with storeless_cluster(3, split_brain="continue", config=NodeConfig(takeover_after=20)) as c:
        await remove_last_node(c)
        assert await keys_served(c, 2) == KEYS


@slow
@simulated
async def test_the_store_lets_a_removed_node_take_over() -> None:
    async with cluster(3, split_brain="store") as c:
        await c.partition([0, 1], [2])
        await asyncio.sleep(20)
        await asyncio.gather(c.power_off(0), c.power_off(1))
        await c.settled()


@slow
@pytest.mark.parametrize("expect", [1, 3])
@simulated
async def test_only_expect_holds_back_a_removed_node_that_restarts_while_cut_off(expect: int) -> None:
    async with storeless_cluster(0, data_dir="/data", expect=expect) as c:
        await asyncio.gather(*(c.add() for _ in range(3)))
        await c.settled()
        await remove_last_node(c)
        await c.kill(2)
        starting = asyncio.create_task(c.start(2))
        await asyncio.sleep(20)
        assert starting.done() == (expect == 1)
        await c.heal()
        await starting
        await c.settled()


@slow
@simulated
async def test_a_node_that_gets_a_new_address_while_cut_off_founds_nothing() -> None:
    async with storeless_cluster(3) as c:
        give_new_address(c, c.node(2))
        await c.partition([0, 1], [2])
        assert await until_one_starts_over([c.node(2)], 20)
        await asyncio.sleep(20)
        assert await keys_served(c, 2) == 0
        await c.heal()
        await c.settled(5)


@slow
@simulated
async def test_two_machines_serve_after_one_got_a_new_address_while_the_other_was_off() -> None:
    async with storeless_cluster(2, data_dir="/data") as c:
        await c.power_off(0)
        give_new_address(c, c.node(1))
        await asyncio.sleep(20)
        async with asyncio.timeout(20):
            await c.start(0)
            await c.settled()
        assert await keys_served(c, 0) == KEYS


@slow
@pytest.mark.parametrize("remedy", ["start_third", "dissolve_moved", "dissolve_other"])
@simulated
async def test_a_new_address_and_a_lost_machine_together_cost_three_machines_their_majority(remedy: str) -> None:
    async with storeless_cluster(3, data_dir="/data") as c:
        other, moved, third = c.nodes
        await c.power_off(third)
        give_new_address(c, moved)
        await c.partition([other], [moved])
        await asyncio.sleep(15)
        await c.heal()
        await asyncio.sleep(15)
        assert [await keys_served(c, number) for number in range(2)] == [0, 0]

        async with asyncio.timeout(20):
            if remedy == "start_third":
                await c.start(third)
            else:
                dissolved = moved if remedy == "dissolve_moved" else other
                dissolved.node._membership.dissolve("an operator says so")
            await c.settled()
        assert [await keys_served(c, number) for number in range(2)] == [KEYS, KEYS]


@pytest.mark.parametrize("size", [3, pytest.param(2, marks=slow)])
@simulated
async def test_dropouts_of_two_seconds_cost_neither_the_lease_nor_the_proof_of_death(size: int) -> None:
    async with storeless_cluster(size) as c:
        view = c.node(0).view
        for _ in range(10):  # more than `LINKS_PER_PEER_MAX`, so that links which pile up would displace the watch
            await c.partition([0], [])
            await asyncio.sleep(2)
            await c.heal()
            await asyncio.sleep(0.2)
            assert all(node.has_lease for node in c.nodes)
            await asyncio.sleep(c.sim.rng.uniform(2, 3))
        assert c.node(0).view == view
        await c.kill(1)
        await c.settled(1)

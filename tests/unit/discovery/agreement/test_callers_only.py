"""Members that only make calls, such as gateways, decide neither a merge nor the majority."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import pytest

from ringcast import Actor, NodeConfig, Seeds
from ringcast.discovery.features import CALLER, HOST, ROLE
from ringcast.runtime.simulation import Simulation
from ringcast.testing import cluster, run
from tests.simulation import core_stories, moved_stories
from tests.simulation.world import World

GATEWAY: dict[str, Any] = {"hosts": [], "config": NodeConfig(task_slots=0)}


class Tally(Actor):
    def __init__(self) -> None:
        self.count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count


async def add(sim: Simulation, name: str, key: str = "one") -> int:
    return await sim.ask(name, lambda node: node.ref(Tally, key).add())


async def owner(sim: Simulation, name: str, key: str) -> str:
    return (await sim.ask(name, lambda node: node.locate(node.ref(Tally, key)))).id


async def start(sim: Simulation, gateways: int, hosts: int) -> None:
    for number in range(gateways):
        await sim.start(f"gateway-{number}", **GATEWAY)
    for number in range(hosts):
        await sim.start(f"host-{number}")
    await sim.until(lambda: not sim.serves() and all(map(sim.watches_all, sim.nodes)), 30, "one cluster")


@pytest.mark.parametrize("hosts", [1, 2, 3, 4])
def test_hosts_go_on_when_all_gateways_fall_silent(hosts: int) -> None:
    async def main() -> None:
        async with cluster(0) as c:
            await start(c.sim, 4, hosts)
            assert await add(c.sim, "host-0") == 1
            for number in range(4):
                c.sim.power_off(f"gateway-{number}")
            await c.sim.until(lambda: c.sim.agree(hosts), 30, "a view of the hosts")
            assert await add(c.sim, "host-0") == 2

    run(main, hosts)


def test_a_gateway_breaks_the_tie_between_two_hosts() -> None:
    async def main() -> None:
        async with cluster(0) as c:
            await start(c.sim, 2, 2)
            c.sim.power_off("host-0")
            await c.sim.until(lambda: c.sim.agree(3) and not c.sim.serves(), 30, "a view without it")

    run(main, 0)


@pytest.mark.parametrize("hosts", [1, 3])
@pytest.mark.parametrize("is_crash", [False, True])
def test_gateways_find_the_successors_of_all_hosts(hosts: int, is_crash: bool) -> None:
    async def main() -> None:
        async with cluster(0) as c:
            sim = c.sim
            await sim.start("host-0")
            for number in range(2):
                await sim.start(f"gateway-{number}", **GATEWAY, bootstrap="join")
            for number in range(1, hosts):
                await sim.start(f"host-{number}")
            await start(sim, 0, 0)
            for number in range(hosts):
                sim.kill(f"host-{number}") if is_crash else await sim.stop(f"host-{number}")
            await asyncio.wait_for(sim.start("successor"), 30)
            await sim.until(lambda: sim.agree(3) and not sim.serves(), 60, "one cluster")
            assert await add(sim, "gateway-1") == 1

    run(main, hosts)


@pytest.mark.parametrize(("hosts", "expect", "bootstrap"), [(1, 1, "auto"), (1, 3, "auto"), (2, 1, "join")])
def test_gateways_join_the_successor_of_hosts_that_have_vanished(hosts: int, expect: int, bootstrap: str) -> None:
    async def main() -> None:
        async with cluster(0) as c:
            sim = c.sim
            await start(sim, 0, hosts)
            for number in range(2):
                await sim.start(f"gateway-{number}", **GATEWAY, bootstrap=bootstrap, expect=expect)
            await start(sim, 0, 0)
            for number in range(hosts):
                sim.power_off(f"host-{number}")
            await asyncio.wait_for(sim.start("successor", expect=expect), 60)
            await sim.until(lambda: sim.agree(3) and not sim.serves(), 10, "one cluster")
            assert await add(sim, "gateway-1") == 1

    run(main, hosts)


@pytest.mark.slow
def test_gateways_that_are_cut_off_found_nothing_and_help_no_expected_host_to() -> None:
    async def main() -> None:
        async with cluster(0) as c:
            sim = c.sim
            await start(sim, 0, 3)
            await sim.start("gateway", **GATEWAY, expect=3)
            assert [await add(sim, "gateway", key) for key in "abcdefgh"] == [1] * 8
            generation = sim.lineage_of("gateway")
            sim.machine("late")
            sim.partition(["gateway", "late"], ["host-0", "host-1", "host-2"])
            late = asyncio.ensure_future(sim.start("late", expect=3))
            await asyncio.sleep(50)
            assert not late.done()
            assert sim.lease_left("gateway") == 0
            sim.heal()
            await late
            await sim.until(lambda: sim.agree(5) and not sim.serves(), 60, "one cluster")
            assert sim.lineage_of("late") == generation
            # Only the actors that have moved to the new host have lost their count.
            stayed = [key for key in "abcdefgh" if await owner(sim, "gateway", key) != sim.node("late").id]
            assert {await add(sim, "gateway", key) for key in stayed} == {2}

    run(main, 0)


@pytest.mark.parametrize("seed", range(3))
def test_older_and_more_gateways_yield_to_one_host(seed: int) -> None:
    async def main() -> None:
        async with cluster(0) as c:
            sim = c.sim
            seeds = [Seeds([f"{sim.machine(name).ip}:7400" for name in ("gateway-0", "host")])]
            for number in range(2):
                await sim.start(f"gateway-{number}", **GATEWAY, discovery=seeds)
            await sim.start("host", discovery=[])
            assert await add(sim, "host") == 1
            await sim.until(lambda: sim.agree(3) and not sim.serves(), 90, "one cluster")
            assert await add(sim, "gateway-1") == 2

    run(main, seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("SEEDS", "16"))))
def test_any_mix_of_callers_hosts_and_older_nodes_is_safe_and_recovers(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    kinds = [{ROLE: CALLER}, {ROLE: HOST}] * 3 + [{}] * (seed % 3 == 0)
    monkeypatch.setattr(World, "features_of", lambda world, name: world.rng.choice(kinds))  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType, reportUnknownMemberType]
    (core_stories if seed % 4 else moved_stories).run_story(seed)

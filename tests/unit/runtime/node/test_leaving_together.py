"""When all nodes leave at about the same time, none waits for a successor that is leaving too."""

from __future__ import annotations

import asyncio
import random

import pytest

from ringcast import Actor, ChildSpec, Node, Supervisor, props
from ringcast.discovery.profile import LOCAL
from ringcast.runtime.simulation import Simulation
from ringcast.runtime.simulation.simulation import LEAVE_GRACE
from ringcast.runtime.supervision.spawning.departures import REPORT_TIMEOUT
from ringcast.testing import Quality


class Courier(Actor):
    async def deliver(self, seconds: float) -> str:
        await asyncio.sleep(seconds)
        return "delivered"


class Depot(Supervisor):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Courier), name="courier")]


async def start_with_trees(sim: Simulation, names: str) -> None:
    """Start the nodes, and enough supervised trees that each node is likely to run a part of one."""

    async def spawn(node: Node) -> None:
        for number in range(6):
            await node.spawn(props(Depot), name=f"depot-{number}")

    for name in names:
        await sim.start(name)
    await sim.until(lambda: not sim.serves(), 10, "one serving cluster")
    await sim.ask(names[-1], spawn)
    sim.network.quality = Quality(delay=0.005)


async def leave(sim: Simulation, name: str, after: float = 0.0) -> float:
    """Stop a node after a delay, and return the virtual seconds that it took to leave."""
    await asyncio.sleep(after)
    began = sim.now
    await sim.stop(name)
    return sim.now - began - LEAVE_GRACE


@pytest.mark.parametrize(
    ("seed", "names", "jitter"), [(0, "ab", 0.0), (1, "abc", 0.05), (14, "abcd", 0.6), (38, "abcd", 0.3)]
)
def test_all_nodes_leave_together(seed: int, names: str, jitter: float) -> None:
    """With more jitter, supervisors move to the last voter just before it leaves, and their children get no host."""

    async def story(sim: Simulation) -> None:
        rng = random.Random(seed)
        await start_with_trees(sim, names)
        took = await asyncio.gather(*(leave(sim, name, rng.uniform(0, jitter)) for name in names))
        assert max(took) < LOCAL.drain + 2
        assert [str(entry) for entry in sim.log if entry.level == "warning" and "actor" not in entry.values] == []

    Simulation(seed).run(story)


def test_a_long_turn_finishes_after_the_last_voter_has_left() -> None:
    async def deliver(node: Node) -> list[str]:
        couriers = [node.ref(Courier, key) for key in range(10)]
        local = [courier for courier in couriers if (await node.locate(courier)).id == node.id]
        return await asyncio.gather(*(courier.deliver(4 * LOCAL.drain) for courier in local))

    async def story(sim: Simulation) -> None:
        await start_with_trees(sim, "ab")
        replies, first, last = await asyncio.gather(sim.ask("b", deliver), leave(sim, "a", 0.1), leave(sim, "b", 0.1))
        assert set(replies) == {"delivered"}
        assert first < last < 4 * LOCAL.drain + 2

    Simulation(0).run(story)


def test_a_leaving_node_stops_waiting_when_the_last_voter_is_killed() -> None:
    async def story(sim: Simulation) -> None:
        await start_with_trees(sim, "ab")
        voter, other = (asyncio.ensure_future(leave(sim, name)) for name in "ab")
        await asyncio.sleep(LOCAL.drain / 2)
        sim.kill("a")
        assert await other < REPORT_TIMEOUT + 3
        await asyncio.gather(voter, return_exceptions=True)

    Simulation(0).run(story)

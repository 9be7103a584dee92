"""A spawn times out with a clear error if a replica's event loop is blocked. In virtual time."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from ringcast import MAYBE_EXECUTED, Actor, CallTimeout, ChildSpec, Node, NodeConfig, Supervisor, props
from ringcast.actors.placement import Near
from ringcast.runtime.registry.rows import partition_of_path
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

STARTED: list[str] = []
"""Which workers were started, on all nodes."""


class Anchor(Actor):
    async def ping(self) -> None:
        pass


class Worker(Actor):
    async def on_start(self) -> None:
        STARTED.append(self.context.key)

    async def here(self) -> str:
        return "here"


class Team(Supervisor):
    async def on_start(self) -> None:
        STARTED.append("team")
        await asyncio.sleep(1)

    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Worker), "worker")]


@pytest.fixture(autouse=True)
def _started() -> None:
    STARTED.clear()


def holders(c: Cluster) -> list[ClusterNode]:
    """Return the nodes that replicate the worker's row, leader first."""
    ids = c.node(0).node._parts.registry.holders(partition_of_path("/worker"))
    return [next(node for node in c.running if node.id == node_id) for node_id in ids]


def near(c: Cluster, node: ClusterNode) -> Near:
    return Near(next(ref for ref in (c.ref(Anchor, key) for key in range(1000)) if c.owner(ref) is node))


def workers(c: Cluster) -> list[str]:
    return [cell.key[1] for node in c.running for cell in node.node._host.cells() if cell.spawn_state is not None]


@simulated
async def test_a_spawn_ends_in_time_though_a_replica_is_blocked() -> None:
    async with cluster(3, config=NodeConfig(ask_timeout=5.0)) as c:
        await c.block(2, 20.0)
        loop = asyncio.get_running_loop()
        begun = loop.time()
        for name in ("worker", None):
            with pytest.raises(CallTimeout, match=r"and does not answer") as error:
                await c.node(0).spawn(props(Worker), name=name)
            assert error.value.certainty is MAYBE_EXECUTED
            assert error.value.node == c.node(2).id
            assert f"node {c.node(2).id} " in str(error.value)
            assert "Spawn" in str(error.value)
        assert loop.time() - begun < 11.0, "each as long as an ask"
        await asyncio.sleep(20)
        found = await c.node(0).spawn(props(Worker), name="worker")
        assert await found.here() == "here"
        assert workers(c) == ["/worker"], "the one that nobody can call is ended"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("position", "part"),
    [
        (0, "leads its registry row"),
        (1, "holds a replica of its registry row"),
        (2, "holds a replica of its registry row"),
    ],
)
@simulated
async def test_a_blocked_replica_is_named_and_a_retry_starts_nothing_twice(position: int, part: str) -> None:
    async with cluster(5, config=NodeConfig(ask_timeout=3.0)) as c:
        blocked = holders(c)[position]
        caller = next(node for node in c.running if node not in holders(c))
        host = near(c, caller)
        await c.block(blocked, 8.0)
        for _ in range(2):
            with pytest.raises(CallTimeout, match=rf"node {blocked.id} {part}, and does not answer") as error:
                await caller.spawn(props(Worker), name="worker", on=host)
            assert error.value.node == blocked.id
        found: Any = await caller.spawn(props(Worker), name="worker", on=host)
        assert await found.here() == "here"
        await asyncio.sleep(20)
        assert (workers(c), STARTED) == (["/worker"], ["worker"])


@pytest.mark.slow
@pytest.mark.thorough
@simulated
async def test_a_spawn_timeout_names_the_starting_node() -> None:
    async with cluster(5, config=NodeConfig(ask_timeout=3.0)) as c:
        blocked, caller = (node for node in c.running if node not in holders(c))
        host = near(c, blocked)
        await c.block(blocked, 8.0)
        with pytest.raises(CallTimeout, match=rf"node {blocked.id} is to start it, and does not answer"):
            await caller.spawn(props(Worker), name="worker", on=host)
        await asyncio.sleep(20)
        found: Any = await caller.spawn(props(Worker), name="worker")
        assert await found.here() == "here"
        assert (workers(c), STARTED) == (["/worker"], ["worker"])


@pytest.mark.slow
@pytest.mark.parametrize("position", [0, 1, 2])
@simulated
async def test_a_spawn_goes_on_when_a_blocked_replica_is_lost(position: int) -> None:
    async with cluster(5, config=NodeConfig(ask_timeout=10.0)) as c:
        blocked = holders(c)[position]
        caller = next(node for node in c.running if node not in holders(c))
        host = near(c, caller)
        await c.block(blocked, 8.0)
        spawning = asyncio.ensure_future(caller.spawn(props(Worker), name="worker", on=host))
        await asyncio.sleep(1)
        assert not spawning.done()
        await c.kill(blocked)
        found: Any = await spawning
        assert await found.here() == "here"
        assert (workers(c), STARTED) == (["/worker"], ["worker"])


@pytest.mark.parametrize("position", [1, 2])
@simulated
async def test_a_node_with_a_slow_loop_names_itself_and_not_the_leader(position: int) -> None:
    async def compute(node: Node) -> None:
        for _ in range(20):
            time.sleep(1)  # noqa: ASYNC251
            await asyncio.sleep(0)

    async with cluster(3, config=NodeConfig(ask_timeout=3.0)) as c:
        leader = holders(c)[0]
        slow = holders(c)[position]
        computing = asyncio.create_task(slow.run(compute))
        with pytest.raises(CallTimeout, match=rf"node {slow.id} spawns it, and was held up for") as error:
            await slow.spawn(props(Worker), name="worker")
        assert error.value.node == slow.id
        assert leader.id not in str(error.value)
        await computing


@simulated
async def test_a_supervisor_whose_declared_child_times_out_is_restarted() -> None:
    async with cluster(3, config=NodeConfig(ask_timeout=3.0)) as c:
        team: Any = await c.node(0).spawn(props(Team), name="team", on=near(c, c.node(0)))
        await c.block(2, 6.0)
        await c.until(lambda: len(STARTED) == 3, 20, "the worker's start")
        assert STARTED == ["team", "team", "worker"]
        worker = await team.child("worker")
        assert await worker.here() == "here"

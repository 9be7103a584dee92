"""A program that answers a merge by spawning its actors again gets the actors that it asks for, once."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from ringcast import TEMPORARY, Actor, ChildSpec, Local, Node, Supervisor, props, watching
from ringcast.testing import Cluster, cluster, simulated


class Pump(Actor):
    def __init__(self, label: str) -> None:
        self.label = label
        self.calls = 0

    async def count(self) -> int:
        self.calls += 1
        return self.calls


class Plant(Supervisor):
    def children(self) -> list[ChildSpec]:
        return []


def running(c: Cluster) -> Counter[str]:
    """Count the activations of `Pump` by label."""
    actors = [cell.actor for node in c.running for cell in node.node._host.cells()]
    return Counter(actor.label for actor in actors if isinstance(actor, Pump))


@asynccontextmanager
async def two_clusters() -> AsyncIterator[Cluster]:
    """Start two nodes that have never met. The second is younger, and so yields when they do."""
    async with cluster(2, hosts=[__name__]) as c:
        for node in c.nodes:
            await c.power_off(node)
        await c.partition([0], [1])
        for node in c.nodes:
            await c.start(node)
            await asyncio.sleep(2)
        yield c
        for node in c.nodes:
            await c.kill(node)


async def merge(c: Cluster) -> None:
    await c.heal()
    await c.settled()
    await asyncio.sleep(4)


@simulated
async def test_the_next_spawn_replaces_or_confirms_an_actor_that_has_come_back() -> None:
    async with two_clusters() as c:
        winner, node = c.nodes
        await winner.spawn(props(Pump, "winner's"), name="taken")
        for name in ("same", "changed", "local", "temporary", "taken"):
            await node.spawn(props(Pump, name), name=name)
        await node.pool(props(Pump, "same pool"), size=1, name="same")
        await node.pool(props(Pump, "resized"), size=1, name="resized")
        plant = await node.supervise(Plant)
        for name in ("same child", "changed child"):
            await plant.add_child(ChildSpec(props(Pump, name), name=name))
        await merge(c)

        async def count_in_all() -> dict[str, int]:
            actors = [cell.actor for member in c.running for cell in member.node._host.cells()]
            return {actor.label: await actor.count() for actor in actors if isinstance(actor, Pump)}

        await count_in_all()
        same = await node.spawn(props(Pump, "same"), name="same")
        await node.spawn(props(Pump, "new"), name="changed")
        await node.spawn(props(Pump, "local"), name="local", on=Local())
        await node.spawn(props(Pump, "temporary"), name="temporary", restart=TEMPORARY)
        await node.pool(props(Pump, "same pool"), size=1, name="same")
        await node.pool(props(Pump, "resized"), size=2, name="resized")
        await plant.add_child(ChildSpec(props(Pump, "same child"), name="same child"))
        child = await plant.add_child(ChildSpec(props(Pump, "new child"), name="changed child"), True)
        assert await plant.child("changed child") == child

        # From now on, a spawn changes no running actor.
        for name in ("same", "changed", "taken"):
            await node.spawn(props(Pump, "ignored"), name=name)
        await plant.add_child(ChildSpec(props(Pump, "ignored"), name="same child"))
        kept = dict.fromkeys(["winner's", "same", "same pool", "same child"], 2)
        replaced = dict.fromkeys(["new", "local", "temporary", "resized", "new child"], 1)
        assert await count_in_all() == kept | replaced
        assert running(c) == Counter([*kept, *replaced, "resized"])

        await c.leave(c.owner(same))
        await c.running[0].spawn(props(Pump, "ignored"), name="same")
        assert running(c)["ignored"] == 0
        await c.start(next(member for member in c.nodes if not member.is_running))


@simulated
async def test_a_watcher_is_told_only_of_what_it_must_start_again() -> None:
    told: list[str] = []
    tasks: list[asyncio.Task[None]] = []

    async def watch(name: str, ref: Any) -> None:
        async with watching(ref) as ended:
            await ended
        told.append(name)

    async def start(node: Node) -> None:
        refs = {
            "named": await node.spawn(props(Pump, "named"), name="named"),
            "unnamed": await node.spawn(props(Pump, "unnamed")),
            "temporary": await node.spawn(props(Pump, "temporary"), name="temporary", restart=TEMPORARY),
            "tree": await node.supervise(Plant),
        }
        tasks.extend(asyncio.create_task(watch(name, ref)) for name, ref in refs.items())

    async with two_clusters() as c:
        await c.node(1).run(start)
        await asyncio.sleep(1)
        await merge(c)
        assert sorted(told) == ["temporary", "tree", "unnamed"]
        assert running(c) == {"named": 1}
        assert any("gets no notice" in entry.event for entry in c.sim.log)

        await c.node(0).stop(await c.node(0).spawn(props(Pump, "named"), name="named"))
        await c.until(lambda: "named" in told, 1, "the notice of the stop")


@simulated
async def test_a_cluster_that_yields_has_not_stopped_the_namesakes_in_the_other() -> None:
    async with two_clusters() as c:
        winner, node = c.nodes
        await winner.spawn(props(Pump, "winner's"), name="stopped by the other")
        await node.spawn(props(Pump, "other's"), name="stopped by the winner")
        await asyncio.sleep(2)
        await node.stop(await node.spawn(props(Pump, "stopped"), name="stopped by the other"))
        await winner.stop(await winner.spawn(props(Pump, "stopped"), name="stopped by the winner"))
        await merge(c)
        assert running(c) == {"winner's": 1}


@simulated
async def test_a_blocked_member_delays_only_the_first_stop() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        bystander = await c.add(hosts=[])
        await c.settled()
        pumps = [await c.node(0).spawn(props(Pump, ""), name=str(number)) for number in range(8)]
        await c.block(bystander, 10)
        began = c.now
        for pump in pumps:
            await c.node(0).stop(pump)
        assert c.now - began < 3
        for node in c.nodes:
            await c.kill(node)

"""One seed: three or more hosts are lost at once, and with them all registry rows of some actors.

The promises, whenever the application spawns its actors again:

* A named actor never starts beside a living one of its name, and one whose node survives keeps its memory.
* An unnamed child ends if its parent is lost, unless that parent is temporary. Otherwise it keeps running.

If the hosts vanish while the view is changing, a takeover may found a new generation, which unloads all actors
(docs/operations/production.md). All earlier activations must then end, and the permanent shops must start again.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field
from random import Random

from ringcast import PERMANENT, TEMPORARY, Actor, CallError, LeastLoaded, NodeConfig, props
from ringcast.testing import Cluster, ClusterNode, cluster, run

SHOPS = 60
HEALING_SECONDS = 20.0


@dataclass(frozen=True, slots=True, eq=False)
class Activation:
    """One start of a shop, or of an unnamed actor below it."""

    shop: int
    node: str
    generation: str
    parent: Activation | None


@dataclass(slots=True)
class Observations:
    """What the actors of one run have done. All simulated nodes share it."""

    cluster: Cluster
    started: list[Activation] = field(default_factory=list[Activation])
    live: set[Activation] = field(default_factory=set[Activation])
    twins: list[Activation] = field(default_factory=list[Activation])


OBSERVATIONS: list[Observations] = []


def is_temporary(shop: int) -> bool:
    return shop % 6 == 0


class Branch(Actor):
    """A shop if it has no parent. It spawns a chain of `depth` unnamed actors below itself."""

    def __init__(self, shop: int, depth: int, parent_index: int | None = None) -> None:
        self._seen = OBSERVATIONS[-1]
        self._depth = depth
        parent = None if parent_index is None else self._seen.started[parent_index]
        here = self._seen.cluster.here()
        assert isinstance(here, ClusterNode), "a client runs no actors"
        self._activation = Activation(shop, here.name, here.node.view.lineage, parent)

    async def on_start(self) -> None:
        seen = self._seen
        me = self._activation
        # An actor of an earlier generation has no lease, but its `on_stop` waits until its node learns of the takeover.
        living_shops = {one.shop for one in seen.live if one.parent is None and one.generation == me.generation}
        if me.parent is None and me.shop in living_shops:
            seen.twins.append(me)
        seen.live.add(me)
        seen.started.append(me)
        if self._depth:
            await self.context.spawn(props(Branch, me.shop, self._depth - 1, len(seen.started) - 1))

    async def on_stop(self, reason: str) -> None:
        self._seen.live.discard(self._activation)


async def spawn_shops(node: ClusterNode) -> None:
    """Spawn all shops at once, as an application does at its start. Repeat a spawn that fails."""

    async def spawn(shop: int) -> None:
        restart = TEMPORARY if is_temporary(shop) else PERMANENT
        placement = LeastLoaded() if shop % 10 == 1 else None
        for _ in range(5):
            with contextlib.suppress(CallError):
                await node.spawn(props(Branch, shop, 1 + shop // 6 % 2), f"shop{shop}", restart, placement)
                return
        raise AssertionError(f"shop {shop} cannot be spawned")

    await asyncio.gather(*map(spawn, range(SHOPS)))


async def lose_hosts(c: Cluster, rng: Random, history: list[str]) -> bool:
    """Lose three or more hosts, while nodes join, a survivor is busy, and the shops are spawned again.

    Return whether they were lost one after another, so that one may have vanished during the removal of another.
    """
    seen = OBSERVATIONS[-1]
    victims = rng.sample(c.running, rng.randint(3, len(c.running) - 2))
    survivors = [node for node in c.running if node not in victims]
    if rng.random() < 0.3:
        history.append("a node joins just before")
        survivors.append(await c.add())
    gap = rng.choice((0.0, 0.0, 0.3, 0.8))
    for victim in victims:
        end = rng.choice((c.kill, c.power_off, c.power_off))
        history.append(f"{end.__name__} {victim.name}, and wait {gap} s")
        await end(victim)
        seen.live = {one for one in seen.live if one.node != victim.name}
        await asyncio.sleep(gap)
    if rng.random() < 0.6:
        busy = survivors.pop(0)
        history.append(f"{busy.name} is busy")
        await c.block(busy, rng.uniform(1.0, 12.0))
    await asyncio.sleep(rng.choice((0.0, 0.0, 2.0, 15.0)))
    spawner = await c.add() if rng.random() < 0.5 else rng.choice(survivors)
    history.append(f"{spawner.name} spawns the shops")
    await spawn_shops(spawner)
    return gap > 0


def should_run(one: Activation, nodes: set[str], generation: str) -> bool:
    """Return whether an activation must still run, if only these nodes are left, in this generation."""
    if one.node not in nodes or one.generation != generation:
        return False
    if one.parent is None or should_run(one.parent, nodes, generation):
        return True
    is_child_of_shop = one.parent.parent is None
    return is_child_of_shop and is_temporary(one.shop)


async def tell_story(rng: Random, history: list[str]) -> None:
    config = NodeConfig(task_slots=0)
    async with cluster(rng.randint(5, 7), split_brain="store", config=config, hosts=[__name__]) as c:
        seen = Observations(c)
        OBSERVATIONS[:] = [seen]
        await spawn_shops(c.node(0))
        await asyncio.sleep(1.0)
        before = list(seen.started)
        were_lost_in_turn = await lose_hosts(c, rng, history)
        await asyncio.sleep(HEALING_SECONDS)

        nodes = {node.name for node in c.running}
        [generation] = {node.node.view.lineage for node in c.running}
        were_all_unloaded = generation != before[0].generation
        assert were_lost_in_turn or not were_all_unloaded, "all actors were unloaded, although no view was changing"
        assert not seen.twins, f"started twice: {seen.twins}"
        ended = [one for one in before if should_run(one, nodes, generation) and one not in seen.live]
        assert not ended, f"lost their memory: {ended}"
        left_over = [one for one in seen.started if one in seen.live and not should_run(one, nodes, generation)]
        assert not left_over, f"outlive their parents: {left_over}"
        missing = set(range(SHOPS)) - {one.shop for one in seen.live if one.parent is None}
        if were_all_unloaded:  # a spawn may have found a temporary shop that the takeover has ended since
            missing = {shop for shop in missing if not is_temporary(shop)}
        assert not missing, f"do not run: {missing}"


def check(seed: int) -> None:
    """Run one seed. Raise `AssertionError`, with the steps as notes, if a promise is broken."""
    history: list[str] = []
    try:
        run(lambda: tell_story(Random(seed), history), seed)
    except Exception as error:
        error.add_note("\n".join([*history, f"python -m tests.simulation.trees --first {seed} --count 1"]))
        raise
    finally:
        OBSERVATIONS.clear()

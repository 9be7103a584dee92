"""The scenarios (*stories*) for real nodes in a simulation; `faults` defines their faults."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from ringcast import NodeConfig
from ringcast.runtime.simulation import Quality, Simulation

from .data_stories import data
from .desk import Desk
from .faults import CROWDS, DURABLE_FAULTS, FAULTS, GOOD, UP_MAX, FaultInjector
from .harness import Harness
from .journals import DurableHarness
from .ledger import Counter
from .shared_stories import shared
from .tree_stories import trees

SIZES = (1, 2, 2, 2, 3, 3, 3, 3, 4, 4, 5, 5, 6, 7)
BAD_SECONDS = 42.0
"""Seconds of faults in `minute`. The rest is for recovery, a quiet period and leaving."""


async def minute(sim: Simulation) -> None:
    """Inject all kinds of faults into 1 to 7 nodes, which must then recover and shut down cleanly."""
    await run_with_faults(sim, BAD_SECONDS)


async def brief(sim: Simulation) -> None:
    """Like `minute` with fewer faults, for easier debugging."""
    await run_with_faults(sim, sim.rng.uniform(5, 15))


async def crowded(sim: Simulation) -> None:
    """Like `minute` under overload: mailboxes are full, and streams are read slowly."""
    hosts = [Counter.__module__, Desk.__module__]
    await run_with_faults(sim, sim.rng.uniform(5, 20), CROWDS, hosts=hosts)


async def run_with_faults(
    sim: Simulation, seconds: float, faults: list[Callable[[FaultInjector], None]] = FAULTS, **others: Any
) -> None:
    rng = sim.rng
    size = rng.choice(SIZES)
    trusts = rng.random() < 0.85
    # Without proofs of death, only nodes with a voter record can restore a lost quorum.
    disks = rng.choice((0.0, 0.5, 1.0)) if trusts else 1.0
    options: dict[str, Any] = {"config": NodeConfig(trust_refused=trusts, drain_timeout=5.0), **others}
    if rng.random() < 0.2:
        options["expect"] = size
    with Harness(sim, **options) as harness:
        names = [f"n{number}" for number in range(size)]
        for name in names:
            harness.options[name] = {"data_dir": "/var/node"} if rng.random() < disks else {}
        injector = FaultInjector(sim, harness, names, faults)
        try:
            for name in names:
                harness.start_soon(name)
                await asyncio.sleep(rng.choice((0.0, rng.uniform(0, 1.5))))
            await asyncio.sleep(rng.uniform(0, 4))
            while sim.now < seconds:
                await injector.inject()
                await asyncio.sleep(rng.choice((rng.uniform(0, 0.2), rng.uniform(0, 1.5), rng.uniform(0, 6))))
            await injector.end()
            await harness.settled(lasting=2.0)
        except AssertionError as error:
            error.add_note(
                f"{size} nodes, refusal {'trusted' if trusts else 'not trusted'}: {'; '.join(injector.history)}"
            )
            raise
        await harness.finish()


async def planned(sim: Simulation) -> None:
    """Nodes join and leave under load, and nothing else happens: every call is answered, no message is lost."""
    rng = sim.rng
    sim.network.quality = Quality(delay=rng.choice([0.0001, 0.002, 0.02]), jitter=rng.choice([0.0, 0.001, 0.005]))
    with Harness(sim) as harness:
        names = [f"n{number}" for number in range(rng.randint(1, 4))]
        for name in names:
            await harness.start(name)
        await harness.settled()
        failed, counted = dict(harness.outcomes.failed), harness.dead_letters
        most = rng.randint(3, UP_MAX)
        until = sim.now + 30
        while sim.now < until:
            if len(harness.staying) > 1 and rng.random() < 0.5:
                harness.leave_soon(rng.choice(harness.staying))
            elif len(sim.nodes) < most:
                names.append(f"n{len(names)}")
                harness.start_soon(names[-1])
            await asyncio.sleep(rng.choice((rng.uniform(0, 1), rng.uniform(0, 6))))
        await asyncio.gather(*harness.coming, *harness.going)
        await harness.settled(lasting=2.0)
        answered_all = harness.outcomes.failed == failed
        assert answered_all, f"calls failed though nothing but joins and leaves happened: {harness.outcomes.latest}"
        await harness.finish()
        assert harness.dead_letters == counted, "tells became dead letters though nothing but joins and leaves happened"
        harness.told.none_is_lost(0)


async def quiet(sim: Simulation) -> None:
    """Nothing happens but calls: none fails, nobody is suspected, no view changes."""
    with Harness(sim) as harness:
        names = [f"n{number}" for number in range(sim.rng.choice(SIZES))]
        for name in names:
            harness.start_soon(name)
        await asyncio.gather(*harness.coming)
        await harness.settled()
        failed = dict(harness.outcomes.failed)
        await harness.settled(lasting=sim.rng.uniform(5, 20))
        assert harness.outcomes.failed == failed, f"calls failed in a settled cluster: {harness.outcomes.latest}"
        lost = [entry for entry in sim.log if "lost" in entry.event or "suspect" in entry.event]
        assert not lost, lost
        await harness.finish()
        assert harness.outcomes.answered > 0


async def cold(sim: Simulation) -> None:
    """All nodes lose their power at once, twice, and come back with their records as the cluster that they were."""
    rng = sim.rng
    size = rng.randint(1, 7)
    with Harness(sim, data_dir="/var/node") as harness:
        names = [f"n{number}" for number in range(size)]
        for name in names:
            harness.start_soon(name)
        await asyncio.gather(*harness.coming)
        await harness.settled()
        generation = sim.nodes[names[0]].view.lineage
        for _ in range(2):
            for name in names:
                rng.choice((sim.kill, sim.power_off))(name)
            await asyncio.sleep(rng.uniform(0, 3))
            for name in rng.sample(names, size):
                harness.start_soon(name)
                await asyncio.sleep(rng.choice((0.0, rng.uniform(0, 1))))
            await harness.settled(lasting=rng.uniform(0, 5))
            assert sim.nodes[names[0]].view.lineage == generation, (
                "a new lineage was founded although all nodes had their records"
            )
        await harness.finish()
        assert harness.operated == 0


async def crashes(sim: Simulation) -> None:
    """Up to three nodes crash and restart on a healthy network. Successful calls must be fast."""
    rng = sim.rng
    with Harness(sim) as harness:
        names = [f"n{number}" for number in range(rng.randint(2, 7))]
        for name in names:
            harness.start_soon(name)
        await asyncio.gather(*harness.coming)
        await harness.settled()
        for _ in range(rng.randint(1, 3)):
            name = rng.choice(names)
            if name in sim.nodes:
                rng.choice([sim.kill, sim.power_off])(name)
            await asyncio.sleep(rng.uniform(0, 8))
        for name in names:
            if name not in sim.nodes:
                harness.start_soon(name)
        await harness.settled(lasting=2.0)
        await harness.finish()


async def durable(sim: Simulation) -> None:
    """Durable actors under node faults, on a store that is slow, fails and leaves outcomes unknown."""
    rng = sim.rng
    size = rng.randint(1, 5)
    with DurableHarness(sim, expect=size, config=NodeConfig(drain_timeout=5.0, store_timeout=2.0)) as harness:
        names = [f"n{number}" for number in range(size)]
        for name in names:
            harness.options[name] = {"data_dir": "/var/node"}
            harness.start_soon(name)
        injector = FaultInjector(sim, harness, names, faults=DURABLE_FAULTS)
        await asyncio.sleep(rng.uniform(1, 3))
        end = sim.now + rng.uniform(8, 20)
        try:
            while sim.now < end:
                await injector.inject()
                await asyncio.sleep(rng.choice((rng.uniform(0, 0.5), rng.uniform(0, 2), rng.uniform(0, 4))))
            harness.store.weather = GOOD
            await injector.end()
            await harness.settled()
            # A node that has started during an outage opens its store only now, and announces that in another view.
            await sim.until(partial(_have_announced_store, sim), 30.0, "all members have announced the store")
            await harness.settled(lasting=1.0)
            await harness.compare()
        except AssertionError as error:
            error.add_note("; ".join(injector.history))
            raise
        await harness.finish()


def _have_announced_store(sim: Simulation) -> bool:
    return all(member.store for node in sim.nodes.values() for member in node.view.members)


STORIES = {
    "minute": minute,
    "brief": brief,
    "planned": planned,
    "quiet": quiet,
    "cold": cold,
    "crashes": crashes,
    "crowded": crowded,
    "trees": trees,
    "durable": durable,
    "data": data,
    "shared": shared,
}
"""The scenarios by name."""

USUAL = ("minute",) * 7 + ("planned", "planned", "cold")
"""The scenarios from which a seed chooses by default."""


def story_of(seed: int) -> str:
    """Return the name of a seed's default scenario."""
    return USUAL[seed % len(USUAL)]

"""Faults that the cluster has to live with: a path that stays broken, and an event loop that stays slow.

Each begins under load, after the other faults have healed, and may meet a node that joins. While it still lasts, every
key has to answer through every node that is ready.
"""

from __future__ import annotations

import asyncio

from ringcast import Node
from ringcast.testing import Cluster, ClusterNode

from .record import Fault, record
from .switches import BROKEN_PATH, SLOW_LOOP
from .workload.echoes import ask_every_key, block_loop

RECOVERY = 20.0
"""Seconds from the beginning of a fault until every key has to answer."""


async def lasting_faults(c: Cluster) -> None:
    """Inject the lasting faults that are switched on, one after the other."""
    if BROKEN_PATH in record.on:
        await _break_path(c)
    if SLOW_LOOP in record.on:
        await _slow_down(c)


async def _wait_for_recovery(load_seconds: float) -> None:
    """Let `RECOVERY` seconds pass. Load is dear to simulate, so it goes on only for the first of them."""
    await asyncio.sleep(load_seconds)
    record.is_loading = False
    await asyncio.sleep(RECOVERY - load_seconds)


async def _begin_join(c: Cluster) -> asyncio.Task[ClusterNode]:
    """Start a node, and return as soon as its machine exists as the last of `c.nodes`."""
    record.faults.append(Fault(c.now, "join", f"node-{len(c)}"))
    joining = asyncio.create_task(_join(c))
    await asyncio.sleep(0)
    return joining


async def _join(c: Cluster) -> ClusterNode:
    newcomer = await c.add(bootstrap="join")
    # It makes no load, but the actors that move to it send tells, and the checks count the letters of every node.
    await newcomer.run(_share_dead_letters)
    return newcomer


async def _share_dead_letters(node: Node) -> None:
    record.letters.append(node.dead_letters)


async def _break_path(c: Cluster) -> None:
    """Drop all packets from one node to another, or only those that open a connection, as a firewall does."""
    rng = record.random(BROKEN_PATH)
    ends = rng.sample(c.running, 2)
    joining = await _begin_join(c) if rng.random() < 0.4 else None
    if joining is not None:
        ends[rng.randrange(2)] = c.nodes[-1]
    source, target = ends
    record.faults.append(Fault(c.now, "cut", source.name, target.name, RECOVERY))
    if rng.random() < 0.6:
        await c.cut(source, target)
    else:
        c.sim.block_dials(source.name, target.name)
        await c.reset(source, target)
    await _wait_for_recovery(rng.choice([2.0, 2.0, 13.0]))
    if joining is not None:
        await joining
    # A path that no call has needed yet may be found broken only now.
    await ask_every_key(c, RECOVERY)
    await c.heal()
    await c.settled()


async def _slow_down(c: Cluster) -> None:
    """Make each iteration of one node's event loop slow, while others have to connect to it."""
    rng = record.random(SLOW_LOOP)
    slow, other = rng.sample(c.running, 2)
    turn, began, is_over = rng.choice([0.2, 0.5, 1.0]), c.now, False

    async def compute(node: Node) -> None:
        while not is_over:
            block_loop(turn)
            await asyncio.sleep(0)

    computing = asyncio.create_task(slow.run(compute))
    index = len(record.faults)
    record.faults.append(Fault(began, "block", slow.name, f"turns of {turn} s", float("inf")))
    if rng.random() < 0.5:
        await (await _begin_join(c))
    else:
        record.faults.append(Fault(c.now, "reset", slow.name, other.name))
        await c.reset(slow, other)
    await _wait_for_recovery(2.0)
    await ask_every_key(c, 2 * RECOVERY)
    is_over = True
    await computing
    record.faults[index] = record.faults[index]._replace(seconds=c.now - began)
    await c.settled()

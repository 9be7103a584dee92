"""Scripted scenarios for real nodes, each for a bug that random scenarios rarely find.

Each passes normally, and fails if the bug of the same name is planted (`planted_nodes`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

from ringcast import using
from ringcast.actors.ref import require_ref
from ringcast.discovery.agreement.entry_check import EntryCheck
from ringcast.runtime.node.node import Node
from ringcast.runtime.simulation import Simulation

from .harness import KEYS, LIMIT, Harness
from .ledger import Counter

EVICTED = 6.0
"""Seconds after which an unreachable node is evicted, and its keys are served elsewhere."""

KEY = "key-0"


@asynccontextmanager
async def _harness(sim: Simulation, count: int) -> AsyncIterator[Harness]:
    """Start nodes, and check at the end that they are one serving cluster."""
    with Harness(sim) as harness:
        for number in range(count):
            harness.start_soon(f"n{number}")
        await asyncio.gather(*harness.coming)
        await harness.settled()
        yield harness
        sim.heal()
        await asyncio.gather(*harness.going)
        await harness.settled()
        await harness.finish()


def _owner_by(node: Node, key: str) -> str:
    """Return the id of a counter's owner, by a node's view."""
    classes = node._host.classes
    return classes.owner(classes.named(require_ref(classes.ref(Counter, key), "owner")._type_name), key, None)


def _owner(sim: Simulation, key: str = KEY) -> str:
    """Return a counter's machine, according to the first node's view."""
    return sim.name_of(_owner_by(next(iter(sim.nodes.values())), key))


def _other(sim: Simulation, *names: str) -> str:
    return next(name for name in sim.nodes if name not in names)


async def _answered(harness: Harness, name: str, key: str = KEY) -> None:
    """Call a counter until it answers."""
    for _ in range(100):
        if await harness.add(name, key):
            return
        await asyncio.sleep(0.1)
    raise AssertionError(f"{key} does not answer {name}: {harness.outcomes.latest}")


async def no_lease_check(sim: Simulation) -> None:
    """An isolated node calls a local actor that another node has taken over."""
    async with _harness(sim, 3) as harness:
        owner = _owner(sim)
        sim.partition([owner], [name for name in sim.nodes if name != owner])
        await asyncio.sleep(EVICTED)
        await _answered(harness, _other(sim, owner))
        await harness.add(owner, KEY)


async def no_drain_barrier(sim: Simulation) -> None:
    """A third node joins while the actors that move to it are in a turn."""
    async with _harness(sim, 2) as harness:
        slow = [asyncio.create_task(harness.add("n0", f"key-{number}", 1.5)) for number in range(KEYS)]
        await asyncio.sleep(0.1)
        harness.start_soon("n2")
        await sim.until(lambda: "n2" in harness.staying, 10, "the third has joined")
        await asyncio.gather(*(_answered(harness, "n1", f"key-{number}") for number in range(KEYS)))
        assert all(await asyncio.gather(*slow))


async def stale_forward(sim: Simulation) -> None:
    """A leaving node forwards messages to a node that gets the new view slightly later."""
    async with _harness(sim, 4) as harness:
        failed = dict(harness.outcomes.failed)
        harness.leave_soon("n2")
        await sim.until(lambda: sim.node("n2")._instance.state == "leaving", 2, "n2 starts to leave", every=0.0001)
        sim.stall("n0", 0.2, thread="membership")
        await sim.until(
            lambda: any(m.leaving for m in sim.node("n2").members), 1, "n2 is marked as leaving", every=0.001
        )
        await asyncio.gather(*(harness.add("n0", f"key-{number}") for number in range(KEYS)))
        assert harness.outcomes.failed == failed, harness.outcomes.latest


async def unlocked_partition(sim: Simulation) -> None:
    """An actor activates while its partition moves away, and its thread is preempted at that moment."""
    async with _harness(sim, 3) as harness:
        # A node applies only when all members have answered its entry check, so n0 must not stall earlier.
        with mock.patch.object(EntryCheck, "_pass", autospec=True, side_effect=EntryCheck._pass) as passing:
            harness.start_soon("n3")
            await sim.until(lambda: passing.called, 2.5, "the entry check", every=0.0002)
        sim.stall("n0", 3.0, thread="membership")
        # The others have decided; their message waits for the membership thread.
        await sim.until(lambda: len(sim.node("n1").members) == 4, 2.5, "a view of four")
        before, after = sim.node("n0"), sim.node("n1")
        key = next(
            f"new-{n}"
            for n in range(1000)
            if _owner_by(before, f"new-{n}") == before.id != _owner_by(after, f"new-{n}")
        )
        sim.world.preempted_for["n0/app"] = 1.5
        # No timeout option, so that the turn runs inline.
        begun = asyncio.create_task(sim.ask("n0", lambda node: node.ref(Counter, key).add(1.0)))
        await sim.until(lambda: sim.process("n0").app.is_paused, 1, "the actor begins", every=0.0002)
        for loop in sim.process("n0").loops[1:]:
            loop.resume()
        await asyncio.sleep(1.6)
        await harness.add("n1", key)
        await begun


async def gate_before_batching(sim: Simulation) -> None:
    """Replies of finished turns wait behind a handler that blocks the loop until the lease has ended."""
    await _speak_late(sim, blocked=9.0, heals=False)


async def no_fence_acknowledgement(sim: Simulation) -> None:
    """Like `gate_before_batching`, but the node has meanwhile rejoined and has a new lease."""
    await _speak_late(sim, blocked=14.0, heals=True)


async def _speak_late(sim: Simulation, *, blocked: float, heals: bool) -> None:
    async with _harness(sim, 3) as harness:
        owner = _owner(sim)
        caller = _other(sim, owner)
        mine = [f"key-{number}" for number in range(KEYS) if _owner(sim, f"key-{number}") == owner]
        loop = asyncio.get_running_loop()

        async def burst(node: Node) -> None:
            counters = [using(node.ref(Counter, key), timeout=LIMIT) for key in mine]
            calls = [asyncio.ensure_future(counter.add()) for counter in counters]
            calls.append(asyncio.ensure_future(counters[-1].block(blocked)))  # type: ignore[arg-type]
            await asyncio.gather(*calls, return_exceptions=True)

        late = asyncio.create_task(sim.ask(caller, burst))
        await sim.until(lambda: sim.process(owner).app.is_paused, 1, "the handler blocks", every=0.0002)
        sim.partition([owner], [name for name in sim.nodes if name != owner])
        begun = loop.time()
        await asyncio.sleep(EVICTED)
        await asyncio.gather(*(_answered(harness, caller, key) for key in mine))
        if heals:
            sim.heal()
        await late
        await asyncio.sleep(max(0.0, begun + blocked + 1 - loop.time()))


async def listener_closed_before_the_turns_ended(sim: Simulation) -> None:
    """A node's membership fails, and its application calls local actors that other nodes have taken over."""
    async with _harness(sim, 3) as harness:
        owner = _owner(sim)
        sim.stall(owner, EVICTED)  # so that its loop learns of the failure late
        late = asyncio.create_task(harness.add(owner, KEY))
        await asyncio.sleep(0.01)
        sim.nodes[owner]._membership.give_up("injected membership failure")
        await _answered(harness, _other(sim, owner))
        await late
        harness.leave_soon(owner)


SCHEDULES: dict[str, Callable[[Simulation], Coroutine[Any, Any, None]]] = {
    "2 no lease check": no_lease_check,
    "6 no drain barrier": no_drain_barrier,
    "11 forward by a stale view": stale_forward,
    "13 unlocked partition": unlocked_partition,
    "14 gate before batching": gate_before_batching,
    "listener closed before the turns ended": listener_closed_before_the_turns_ended,
    "no fence acknowledgement": no_fence_acknowledgement,
}

"""One seed: trees of unnamed children grow, are pruned and fail, while nodes are killed, cut off and replaced.

The promises, each time that the cluster has healed:

* No twig outlives the activation that spawned it, and none runs twice.
* A twig that was stopped has ended. Any other runs and answers, unless it cannot restart and its node had a fault.
* A watcher is told of each twig that has ended, and of no other.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass
from random import Random
from typing import Any

from ringcast import TEMPORARY, CallError, Labels, Node, NodeConfig, props, tell, using, watching
from ringcast.testing import cluster, run

from . import twigs
from .twigs import POLICIES, Twig, TwigCensus

HEALING_SECONDS = 25.0
PATIENCE = 5.0
"""Seconds for which a step waits during a fault."""


@dataclass(slots=True)
class Grown:
    """What the model knows of a twig whose spawn has returned."""

    ref: Any
    parent: Any
    parent_life: str
    policy: str
    is_local: bool
    ended: asyncio.Future[str]
    node: str | None = None
    """Where it has started, if it has said so."""
    is_stopped: bool = False
    may_have_ended: bool = False


class Orchard:
    """Changes trees at random through one node, which suffers no fault, and compares them with their model."""

    def __init__(self, node: Node, rng: Random, history: list[str]) -> None:
        self._node = node
        self._rng = rng
        self._history = history
        self._roots: list[Any] = []
        self._grown: dict[int, Grown] = {}
        self._numbers = iter(range(1, 10**6))
        self._troubled: set[str] = set()
        self.watches = contextlib.AsyncExitStack()

    async def plant(self) -> None:
        """Start parents of each kind: named, keyed, and temporary without a name."""
        node = self._node
        self._roots += [await node.spawn(props(Twig), name=f"root{number}") for number in range(2)]
        self._roots += [node.ref(Twig, number) for number in range(2)]
        self._roots += [await node.spawn(props(Twig), restart=TEMPORARY) for _ in range(3)]

    def has_fault(self, node: str) -> None:
        """Record that a node's temporary and local twigs may end from now on."""
        self._troubled.add(node)

    async def change(self, steps: int) -> None:
        """Take some steps at once."""
        await asyncio.gather(*(self._step(Random(self._rng.random())) for _ in range(steps)))

    async def _step(self, rng: Random) -> None:
        living = [one for one in self._grown.values() if not one.is_stopped and not one.ended.done()]
        action = rng.choice(["grow"] * 7 + ["prune", "stop", "fail"]) if living else "grow"
        with contextlib.suppress(CallError):
            if action == "grow":
                await self._grow(rng.choice(self._roots + [one.ref for one in living]), rng)
                return
            twig = rng.choice(living)
            self._history.append(f"{action} {twig.ref!r}")
            if action == "fail":
                twig.may_have_ended |= twig.policy == "temporary"
                await tell(twig.ref.fail)
                return
            twig.may_have_ended = True
            await (twig.parent.prune(twig.ref) if action == "prune" else self._node.stop(twig.ref))
            twig.is_stopped = True

    async def _grow(self, parent: Any, rng: Random) -> None:
        number = next(self._numbers)
        policy = rng.choice([*POLICIES, "temporary"])
        where = rng.choice(["", "", "", "", "local", rng.choice("ab")])
        ref, parent_life = await using(parent, timeout=PATIENCE).grow(number, policy, where)
        self._history.append(f"{number} is {ref!r}, {policy}, on {where!r}")
        ended = await self.watches.enter_async_context(watching(ref))
        twig = self._grown[number] = Grown(ref, parent, parent_life, policy, where == "local", ended)
        twig.node = await using(ref, timeout=PATIENCE).node()

    async def compare(self) -> int:
        """Check the promises, and return how many twigs run."""
        node = self._node
        lives: dict[str, tuple[int, str]] = {}
        for member in node.members:
            census = await node.spawn(props(TwigCensus), restart=TEMPORARY, on=Labels(at=member.labels["at"]))
            lives |= await census.living()
            await node.stop(census)
        orphans = [number for number, parent_life in lives.values() if parent_life and parent_life not in lives]
        assert not orphans, f"outlive their parents: {[self._grown.get(number, number) for number in orphans]}"
        running = Counter(number for number, _ in lives.values())
        for number, twig in self._grown.items():
            assert running[number] <= (0 if twig.is_stopped else 1), f"{number} runs {running[number]} times"
            assert twig.ended.done() != bool(running[number]), f"the watcher of {number} is wrong: {twig.ended}"
            is_fixed = twig.policy == "temporary" or twig.is_local
            is_lost = is_fixed and bool(self._troubled) and twig.node in (None, *self._troubled)
            if twig.parent_life in lives and not (twig.may_have_ended or is_lost):
                assert running[number], f"{number} has ended"
            if running[number]:
                await twig.ref.node()
        return len(lives)

    async def fell(self) -> None:
        """Stop the roots, which leaves nothing."""
        for root in self._roots:
            await self._node.stop(root)


async def tell_story(rng: Random, history: list[str]) -> None:
    options: dict[str, Any] = {"config": NodeConfig(task_slots=0), "hosts": [twigs.__name__]}
    async with cluster(1, labels={"at": "a"}, **options) as c:
        for label in "bcde"[: rng.randint(2, 4)]:
            await c.add(labels={"at": label})
        await c.settled()
        first = c.node(0)
        orchard = Orchard(first.node, rng, history)
        await first.run(lambda _: orchard.plant())
        for _ in range(3):
            for _ in range(4):
                await first.run(lambda _: orchard.change(6))
            victim = rng.choice(c.running[1:])
            (label,) = [member.labels["at"] for member in first.members if member.id == victim.id]
            fault = rng.choice(["kill", "power_off", "leave", "partition", "hiccup"])
            history.append(f"{fault} {victim.name}")
            changing = asyncio.create_task(first.run(lambda _: orchard.change(10)))
            await asyncio.sleep(rng.choice([0, 0.001, 0.003]))
            if fault == "hiccup":  # This is too brief to lose the node, so nothing may end.
                await c.reset(first, victim)
            elif fault == "partition":
                orchard.has_fault(victim.id)
                await c.partition([victim], [node for node in c.running if node is not victim])
                await asyncio.sleep(rng.choice([2, 20]))
                await c.heal()
            else:
                orchard.has_fault(victim.id)
                await getattr(c, fault)(victim)
                await asyncio.sleep(rng.choice([0, 10]))
                await c.start(victim, labels={"at": label})
            await changing
            await asyncio.sleep(HEALING_SECONDS)
            await c.settled()
            await first.run(lambda _: orchard.compare())
        await first.run(lambda _: orchard.fell())
        await asyncio.sleep(1)
        assert await first.run(lambda _: orchard.compare()) == 0
        rows = [row for node in c.running for row in node.node._parts.registry.held_rows()]
        assert [row.path for row in rows if row.ended is None] == []
        await first.run(lambda _: orchard.watches.aclose())


def check(seed: int) -> None:
    """Run one seed. Raise `AssertionError`, with the steps as notes, if a promise is broken."""
    history: list[str] = []
    try:
        run(lambda: tell_story(Random(seed), history), seed)
    except Exception as error:
        error.add_note("\n".join([*history, f"seed {seed}"]))
        raise
    finally:
        twigs.LIVING.clear()

"""An idle actor gives the garbage collector only a few objects to visit, whatever it has done before.

Python tracks every dict. The bounds include the actor and its context, but no
state, since that is a number here.
"""

from __future__ import annotations

import asyncio
import gc
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from ringcast import Actor, After, DurableActor, Node, handler, start
from ringcast.testing import cluster, simulated

ACTORS = 20


class Plain(Actor, name="tracked.Plain", idle_after=None):
    async def add(self) -> None:
        self.count = 1


class Durable(DurableActor[int], name="tracked.Durable", idle_after=None):
    async def add(self) -> None:
        self.state += 1

    async def plan(self, seconds: float) -> None:
        await self.context.remind("add", After(seconds), self.add)

    async def forget(self) -> None:
        await self.context.forget("add")

    @handler(resumable=True)
    async def flow(self) -> None:
        await self.context.step("add", self.add)


async def forgotten_reminder(node: Node, key: int) -> None:
    await node.ref(Durable, key).plan(86_400)
    await node.ref(Durable, key).forget()


async def inspected_workflow(node: Node, key: int) -> None:
    run = await start(node.ref(Durable, key).flow)
    await asyncio.sleep(3)
    await run.result()


HISTORIES: dict[str, tuple[Callable[[Node, int], Awaitable[None]], int]] = {
    "plain": (lambda node, key: node.ref(Plain, key).add(), 4),
    "durable": (lambda node, key: node.ref(Durable, key).add(), 8),
    "pending reminder": (lambda node, key: node.ref(Durable, key).plan(86_400), 14),
    "fired reminder": (lambda node, key: node.ref(Durable, key).plan(0.1), 11),
    "forgotten reminder": (forgotten_reminder, 9),
    "workflow": (lambda node, key: node.ref(Durable, key).flow(), 21),
    "inspected workflow": (inspected_workflow, 21),
}
"""What each actor has done, and how many tracked objects it may then have."""


def tracked_objects() -> Counter[str]:
    """Count the objects that a full collection visits, by type. A simulation hides those that are older than itself."""
    gc.collect()
    gc.collect()  # A tuple in a tuple is untracked only now.
    names = (type(each).__name__ for each in gc.get_objects())
    # The rows belong to the store in memory, and the node keeps the latest refs and routes only for a while.
    return Counter(name for name in names if name not in ("_Row", "Route") and not name.startswith("Ref["))


@pytest.mark.parametrize("history", HISTORIES)
@simulated
async def test_an_idle_actor_has_few_tracked_objects(history: str) -> None:
    work, bound = HISTORIES[history]

    async def add_actors(node: Node, first: int) -> Counter[str]:
        await asyncio.gather(*(work(node, key) for key in range(first, first + ACTORS)))
        await asyncio.sleep(40)  # until the loop has dropped the cancelled timers of the calls
        return tracked_objects()

    async with cluster(1, hosts=[__name__]) as c:
        first, second, third = [await c.node(0).run(partial(add_actors, first=n * ACTORS)) for n in range(3)]
    # Code that runs for the first time leaves objects too, above all under coverage. Only the actors' come each time.
    grown = (second - first) & (third - second)
    for_each = {kind: round(count / ACTORS) for kind, count in grown.items() if count > ACTORS / 2}
    assert for_each.get("Plain", 0) + for_each.get("Durable", 0) == 1
    assert sum(for_each.values()) <= bound, str(for_each)

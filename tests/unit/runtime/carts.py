"""Busy actors that move to another node. Each queued message must follow, or fail without affecting the rest."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from ringcast import Actor, Node, NodeConfig, Seeds
from tests.unit.runtime.places import eventually, gates, new_cluster

KEYS = range(12)


class Cart(Actor):
    async def hold(self) -> None:
        await gates.passing("cart")

    async def add(self, thing: object) -> str:
        return "added"

    async def each(self, thing: object) -> AsyncIterator[str]:
        yield "one"


@asynccontextmanager
async def moving(
    joins: NodeConfig | None, calls: Callable[[Cart], None], waiting: int, *, only_own: bool = False
) -> AsyncIterator[tuple[Node, list[Cart]]]:
    """Make calls of carts that are busy, and let a node join; yield the first owner, and the carts that have moved.

    Every second cart is called from its own node, the others from a third one; or all from their own.
    """
    cluster = new_cluster()
    async with Node(cluster=cluster, discovery=[]) as owner:
        seeds = [Seeds([owner.address])]
        async with Node(cluster=cluster, discovery=seeds, bootstrap="join", hosts=[]) as caller:
            await caller.wait_for_members(2, 10)
            carts = [(caller if key % 2 and not only_own else owner).ref(Cart, key) for key in KEYS]
            held = [asyncio.create_task(cart.hold()) for cart in carts]
            await eventually(lambda: owner.stats()["actors"] >= len(KEYS))
            for cart in carts:
                calls(cart)
            await eventually(lambda: all(len(cell.queue or ()) == waiting for cell in owner._host.cells()), 20)
            async with Node(cluster=cluster, discovery=seeds, config=joins) as heir:
                await asyncio.gather(owner.wait_for_members(3, 10), caller.wait_for_members(3, 10))
                gates.let_go("cart")
                await asyncio.gather(*held)
                yield owner, [cart for cart in carts if (await caller.locate(cart)).id == heir.id]

"""A node that passes messages on keeps their order, whatever their size."""

from __future__ import annotations

import asyncio

from ringcast import Actor, Node, tell
from ringcast.testing import cluster, simulated

STARTED: list[int] = []
SIZES = (600_000, 10, 300_000, 300_000, 10)


class Inbox(Actor):
    async def pause(self) -> None:
        await asyncio.sleep(1)

    async def put(self, number: int, payload: bytes) -> None:
        STARTED.append(number)


@simulated
async def test_a_mailbox_with_large_messages_moves_in_order() -> None:
    STARTED.clear()
    async with cluster(3) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Inbox, key)) is c.node(1))

        async def fill(node: Node) -> None:
            await tell(node.ref(Inbox, key).pause)
            for number, size in enumerate(SIZES):
                await tell(node.ref(Inbox, key).put, number, bytes(size))

        await c.node(0).run(fill)
        await asyncio.sleep(0.5)
        await c.leave(1)
        await c.until(lambda: len(STARTED) == len(SIZES), 5, "the messages")
        assert sorted(STARTED) == STARTED

"""A full garbage collection stops the event loop, and visits each object that a waiting message keeps."""

from __future__ import annotations

import gc

from ringcast import DurableActor, Node
from ringcast.testing import cluster, run


class BacklogTarget(DurableActor[int]):
    async def count(self) -> None:
        self.state += 1


class BacklogSender(DurableActor[int]):
    async def send_all(self, count: int) -> None:
        for key in range(count):
            await self.context.send(self.context.ref(BacklogTarget, key).count)


def tracked_objects() -> int:
    gc.collect()
    return len(gc.get_objects())


def objects_for(messages: int) -> int:
    async def send(node: Node) -> int:
        before = tracked_objects()
        await node.ref(BacklogSender, "a").send_all(messages)
        return tracked_objects() - before

    async def story() -> int:
        async with cluster(1) as c:
            objects = await c.node(0).run(send)
            await c.kill(0)
            return objects

    return run(story)


def test_a_waiting_message_keeps_few_tracked_objects() -> None:
    # The first few hundred channels get tasks, and the first cluster fills caches. The difference leaves both out.
    objects_for(1)
    assert (objects_for(1500) - objects_for(500)) / 1000 < 5

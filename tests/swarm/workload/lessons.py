"""A steady stream of tells to a ``per_node`` pool, whose actors end with their nodes."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import Actor, Node, props, tell

from ..record import Computation, record
from .operations import attempt


class Pupil(Actor, name="swarm.Pupil"):
    async def learn(self, id: int) -> None:
        record.lessons[id].runs.append(record.now)


async def teach(node: Node, rng: Random) -> None:
    """Tell so often that some messages are on their way whenever a node begins to leave."""
    pool = await node.pool(props(Pupil), per_node=1, name="pupils")
    for _ in range(40):
        lesson = Computation(seconds=0, retries=0)
        record.lessons[lesson.id] = lesson
        with attempt(lesson):
            await tell(pool.learn, lesson.id)
        await asyncio.sleep(rng.uniform(0, 0.03))

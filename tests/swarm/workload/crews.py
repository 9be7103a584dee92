"""Keyed and named actors that spawn unnamed children, which spawn their own."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

from ringcast import PERMANENT, TEMPORARY, Actor, Node, props

from ..record import CrewMember, record
from .actors import TIRELESS

BEAT = 1.0
CREWS = 3
SIZE_MAX = 40
"""The number of members that a run hires to stay."""


class Deckhand(Actor, name="swarm.Deckhand", supervision=TIRELESS):
    def __init__(self, hired_by: int | None = None) -> None:
        self._hired_by = hired_by

    async def on_start(self) -> None:
        self._number = len(record.crew)
        record.crew.append(CrewMember(record.here(), self._hired_by, record.now))
        self.context.every(BEAT, self.beat)

    async def beat(self) -> None:
        record.crew[self._number].beat = record.now

    async def hire(self, is_temporary: bool) -> Any:
        restart = TEMPORARY if is_temporary else PERMANENT
        return await self.context.spawn(props(Deckhand, self._number), restart=restart)

    async def dismiss(self, child: Any) -> None:
        await self.context.stop(child)

    async def number(self) -> int:
        return self._number


async def hire(node: Node, rng: Random) -> None:
    """Hire a child and a grandchild, and usually stop the child again."""
    crew = rng.randrange(CREWS)
    parent = node.ref(Deckhand, crew) if rng.random() < 0.5 else await node.spawn(props(Deckhand), f"crew{crew}")
    child = await parent.hire(rng.random() < 0.7)
    await child.hire(rng.random() < 0.7)
    number = await child.number()
    if len(record.crew) < SIZE_MAX and rng.random() < 0.5:
        return
    await asyncio.sleep(rng.choice([0, 0.5, 3]))
    await (parent.dismiss(child) if rng.random() < 0.5 else node.stop(child))
    record.crew[number].is_stopped = True

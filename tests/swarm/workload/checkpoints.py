"""Counters without a store, which go idle often and continue from their checkpoints."""

from __future__ import annotations

from random import Random

from ringcast import Actor, Node

from ..record import record
from .actors import TIRELESS

KEYS = range(4)


class TicketCounter(Actor, name="swarm.TicketCounter", idle_after=0.5, supervision=TIRELESS):
    async def take(self) -> None:
        began = record.now
        number = await self.context.last_checkpoint(0) + 1
        await self.context.checkpoint(number)
        record.checkpoints.setdefault(self.context.key, []).append((number, began))


async def take_ticket(node: Node, rng: Random) -> None:
    await node.ref(TicketCounter, rng.choice(KEYS)).take()

"""Actors that keep running, and whose tasks sometimes fail. Nobody calls them once the load has begun."""

from __future__ import annotations

import asyncio

from ringcast import Actor, DurableActor, Node

from ..record import record
from .actors import TIRELESS, Planned

BEAT = 0.25
KEPT, RELEASED = range(4), range(4, 6)
"""The keys of the beacons that keep running, and of those that have ceased to."""


class Beacon(Actor, idle_after=1.0, supervision=TIRELESS):
    async def on_start(self) -> None:
        self.context.create_task(self._beat())

    async def keep(self, is_wanted: bool) -> None:
        await self.context.keep_running(is_wanted)

    async def _beat(self) -> None:
        name = type(self).__name__, self.context.key
        rng = record.random("beacon", name, self.context.epoch)
        while not (record.is_loading and "crashes" in record.on and rng.random() < 0.1):
            record.beats[name] = record.now
            await asyncio.sleep(BEAT)
        raise Planned("a beacon's task fails")


class SavedBeacon(Beacon, DurableActor[int], name="swarm.SavedBeacon"):
    pass


async def light(node: Node) -> None:
    for cls in (Beacon, SavedBeacon):
        for key in (*KEPT, *RELEASED):
            await node.ref(cls, key).keep(True)
        for key in RELEASED:
            await node.ref(cls, key).keep(False)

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
        # Only a task of the context would keep a released beacon from going idle.
        self.task = (self.context.create_task if self.context.key in KEPT else asyncio.create_task)(self._beat())

    async def keep(self, is_wanted: bool) -> None:
        await self.context.keep_running(is_wanted)

    async def _beat(self) -> None:
        name = type(self).__name__, self.context.key
        rng = record.random("beacon", name, self.context.epoch)
        may_fail = "crashes" in record.on and self.context.key in KEPT
        while not (record.is_loading and may_fail and rng.random() < 0.1):
            record.beats[name] = record.now
            await asyncio.sleep(BEAT)
        raise Planned("a beacon's task fails")


class SavedBeacon(Beacon, DurableActor[int], name="swarm.SavedBeacon"):
    pass


class Lookout(Actor, idle_after=1.0):
    async def listen(self, is_wanted: bool) -> None:
        change = self.context.subscribe if is_wanted else self.context.unsubscribe
        await change(self.context.topic("flares", int), self.see)

    async def see(self, flare: int) -> None:
        record.survey.lookouts.add(self.context.key)


async def fire_flare(node: Node) -> None:
    await node.topic("flares", int).publish(1)
    await asyncio.sleep(1)


async def light(node: Node) -> None:
    for key in (*KEPT, *RELEASED):
        await node.ref(Lookout, key).listen(True)
    for key in RELEASED:
        await node.ref(Lookout, key).listen(False)
    for cls in (Beacon, SavedBeacon):
        for key in (*KEPT, *RELEASED):
            await node.ref(cls, key).keep(True)
        for key in RELEASED:
            await node.ref(cls, key).keep(False)

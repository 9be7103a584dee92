"""The actors of `episodes`."""

from __future__ import annotations

import asyncio

from ringcast import Actor, handler

from ..record import record

CRASHING = -1
"""The argument of `Decoder.decode` that crashes its node."""


class Replica(Actor, name="swarm.Replica"):
    async def on_start(self) -> None:
        record.replica_homes[str(self.context.key)] = record.here()


class Diary(Actor, name="swarm.Diary"):
    async def note(self, number: int) -> None:
        record.notes[number].arrivals.append((next(record.steps), record.now))


class Decoder(Actor, name="swarm.Decoder"):
    @handler(read_only=True)
    async def decode(self, picture: int) -> int:
        read = record.crashing_read
        if read is not None and picture == CRASHING:
            read.processes.append(record.here())
            if record.here() != read.process and len(read.processes) <= read.crashes:
                read.doomed.append(record.cluster.here().name)
                await asyncio.Event().wait()  # until the episode kills the process
        return picture

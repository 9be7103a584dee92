"""Actors with an isolated object, whose calls take time, are cancelled, or hang until their process is killed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from random import Random

from ringcast import Actor, Node, handler

from ..probes import watch_isolated
from ..record import IsolatedProcess, Scan, record
from .operations import attempt

CALL_TIMEOUT = 0.6


class Sensor:
    def scan(self, id: int) -> int:
        time.sleep(record.scans[id].seconds)
        return id

    def lines(self, id: int) -> Iterator[int]:
        while True:
            yield self.scan(id)

    def hang_as_planned(self) -> None:
        time.sleep(1000)


class Scanner(Actor, name="swarm.Scanner", idle_after=2.0):
    async def on_start(self) -> None:
        process = IsolatedProcess(self.context.key, record.here(), record.now)
        self.sensor = await self.context.isolate(Sensor, call_timeout=CALL_TIMEOUT)
        record.isolated.append(process)
        watch_isolated(self.sensor, process)

    @handler(read_only=True, cancellable=True)
    async def scan(self, id: int) -> int:
        return await self.sensor.call(Sensor.scan, id)

    @handler(cancellable=True)
    async def first_line(self, id: int) -> int:
        return await anext(self.sensor.stream(Sensor.lines, id))

    async def hang(self) -> None:
        await self.sensor.call(Sensor.hang_as_planned)


async def scan(node: Node, rng: Random) -> None:
    one = Scan(seconds=rng.choice([0, 0.01, 0.3]))
    record.scans[one.id] = one
    scanner = node.ref(Scanner, rng.randrange(6))
    patience = rng.choice([None, 0.1]) if "cancel" in record.on else None
    with attempt(one, TimeoutError):
        async with asyncio.timeout(patience):
            if "crashes" in record.on and rng.random() < 0.1:
                await scanner.hang()
            one.result = await rng.choice([scanner.scan, scanner.first_line])(one.id)

"""A reader for each partition hands batches to a meter for each key, which reports every three readings.

The reader saves its offset only after all meters have replied, so no event is lost. A meter saves the last offset with
its state, so it drops whatever a restarted or stale reader sends again.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Protocol

from ringcast import DurableActor, Retry, provided

Batch = list[tuple[int, bytes, bytes | None]]  # offset, key, value; None if the offset has no event


class Log(Protocol):
    def read(self, partition: str, after: int) -> AsyncGenerator[Batch]: ...


@dataclass
class Readings:
    window: list[int] = field(default_factory=list[int])
    offsets: dict[str, int] = field(default_factory=dict[str, int])


class Meter(DurableActor[Readings], name="meters.Meter"):
    async def record(self, partition: str, events: list[tuple[int, bytes]]) -> None:
        for offset, value in events:
            if offset > self.state.offsets.get(partition, -1):  # otherwise a duplicate
                self.state.offsets[partition] = offset
                await self._apply(value)

    async def _apply(self, value: bytes) -> None:
        try:
            if not self.context.key:
                raise ValueError("no key")
            self.state.window.append(int(value))
        except ValueError:
            await self.context.send(self.context.queue("rejected", bytes).put, value)
        if len(self.state.window) == 3:
            report = f"{self.context.key}: {self.state.window}"
            await self.context.send(self.context.queue("reports", str).put, report)
            self.state.window = []


class Reader(DurableActor[int], name="meters.Reader"):
    log = provided(Log)

    def initial_state(self) -> int:
        return -1

    async def on_start(self) -> None:
        await self.context.keep_running()
        self.context.create_task(self._pump(str(self.context.key)))

    async def start(self) -> None:
        """The first message starts the actor."""

    async def _pump(self, partition: str) -> None:
        async with aclosing(self.log.read(partition, self.state)) as batches:
            async for batch in batches:
                await self._deliver(partition, batch)
                async with self.context.turn():  # a task changes the state only inside a turn
                    self.state = batch[-1][0]

    async def _deliver(self, partition: str, batch: Batch) -> None:
        by_key: dict[str, list[tuple[int, bytes]]] = defaultdict(list)
        for offset, key, value in batch:
            if value is None:
                continue
            # An oversized key would stop the partition, so it counts as missing.
            name = key.decode(errors="backslashreplace") if len(key) <= 200 else ""
            by_key[name].append((offset, value))
        retry = Retry(idempotent=True)
        calls = [retry(self.context.ref(Meter, key).record, partition, events) for key, events in by_key.items()]
        await asyncio.gather(*calls)

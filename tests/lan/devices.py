"""Actors that drive themselves and keep a checkpoint, and the model that judges what they see."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from typing import NamedTuple

from ringcast import Actor, CallError
from ringcast.testing import Cluster, ClusterNode

PERIOD = 0.9
"""Seconds from the end of one tick to the next."""

CLOCK_ERROR = 0.2
"""Seconds within which the two sides of a split cannot tell which write was later."""


class Reading(NamedTuple):
    """A checkpoint: the true time of its write, and how many writes have led to it."""

    at: float = 0.0
    number: int = 0


@dataclass
class Running:
    """What the model knows of one activation."""

    name: str
    node: ClusterNode
    process: int
    reading: Reading = field(default_factory=Reading)
    ticked_at: float = 0.0

    @property
    def is_alive(self) -> bool:
        return self.node.is_running and self.node.starts == self.process


class DeviceModel:
    """Knows which machines must have which checkpoints, and which activations have not stopped yet."""

    current: DeviceModel

    def __init__(self, c: Cluster, *, continues: bool, stop_seconds: float) -> None:
        self.c = c
        self.stop_seconds = stop_seconds
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        self.running: dict[Device, Running] = {}
        self.copies: dict[ClusterNode, dict[str, Reading]] = {node: {} for node in c.nodes}
        self._continues = continues
        self._numbers: set[tuple[str, int]] = set()

    def starting(self, device: Device, name: str) -> None:
        [node] = [node for node in self.c.nodes if node is self.c.here()]
        if any(other.is_alive and (other.name, other.node) == (name, node) for other in self.running.values()):
            self._complain(f"two activations of {name} overlap on {node.name}")
        self.running[device] = Running(name, node, node.starts)

    def read(self, device: Device, reading: Reading) -> None:
        """Check that an activation has the latest value that any of its members was promised to have."""
        self.counts["reads"] += 1
        running = self.running[device]
        running.reading = reading
        for node in self._members_of(running.node):
            promised = self.copies[node].get(running.name, Reading())
            if reading.at < promised.at - (CLOCK_ERROR if self._continues else 0):
                self._complain(f"{running.name} has lost a checkpoint: {reading}, but {node.name} had {promised}")

    def acknowledged(self, device: Device, reading: Reading) -> None:
        self.counts["writes"] += 1
        running = self.running[device]
        for node in self._members_of(running.node):
            self.copies[node][running.name] = reading
        if (running.name, reading.number) in self._numbers and not self._continues:
            self._complain(f"{running.name} has given out {reading.number} twice")
        self._numbers.add((running.name, reading.number))

    def healed(self, names: list[str]) -> None:
        """Check that each device runs once, ticks and is up to date. From now on every machine has every copy."""
        self.running = {device: running for device, running in self.running.items() if running.is_alive}
        if (found := sorted(running.name for running in self.running.values())) != sorted(names):
            self._complain(f"these devices run: {found}")
        for device, running in self.running.items():
            self.read(device, running.reading)
            if running.ticked_at < self.c.now - 2 * PERIOD:
                self._complain(f"the timer of {running.name} has not fired since {running.ticked_at:.1f}")
        latest = {name: max(copies.get(name, Reading()) for copies in self.copies.values()) for name in names}
        self.copies = {node: dict(latest) for node in self.copies}

    def _members_of(self, node: ClusterNode) -> list[ClusterNode]:
        addresses = {member.address.partition(":")[0] for member in node.members}
        return [other for other in self.c.nodes if self.c.sim.machine(other.name).ip in addresses]

    def _complain(self, problem: str) -> None:
        self.problems.append(f"{problem}, at {self.c.now:.2f}")


class Device(Actor, name="lan.Device"):
    """Each tick sets the next timer, so one lost tick stops it. A quiet device saves only when it is asked to."""

    async def on_start(self) -> None:
        self._model = model = DeviceModel.current
        model.starting(self, self.context.key)
        try:
            model.read(self, await self.context.last_checkpoint(Reading()))
        except CallError:
            del model.running[self]  # a start that fails has no `on_stop`
            raise
        self.context.after(PERIOD, self.tick)

    async def on_stop(self, reason: str) -> None:
        try:
            await asyncio.sleep(self._model.stop_seconds)
        finally:
            self._model.running.pop(self, None)

    async def keep(self) -> None:
        await self.context.keep_running()

    async def tick(self) -> None:
        self._model.running[self].ticked_at = self._model.c.now
        if not self.context.key.startswith("quiet"):
            await self.save()
        self.context.after(PERIOD, self.tick)

    async def save(self) -> None:
        running = self._model.running[self]
        running.reading = Reading(self._model.c.now, running.reading.number + 1)
        await self.context.checkpoint(running.reading)
        self._model.acknowledged(self, running.reading)


class PoolWorker(Actor, name="lan.PoolWorker"):
    async def where(self) -> tuple[str, str]:
        return self.context.node_id, self.context.key

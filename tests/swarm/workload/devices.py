"""Tasks, jobs and spawned actors that each need a part of a device, or a pair of devices."""

from __future__ import annotations

import contextlib
import os
import time
from random import Random

from ringcast import TRANSIENT, Actor, Device, Node, job, props, task

from ..record import DeviceUse, record
from .operations import ERRORS
from .tasks import PRIORITIES

SIZES = {"gpu:0": 8, "gpu:1": 4}
"""The devices of each node."""

NEEDS = [(None, 1), (2, 1), (3, 1), (6, 1), (2, 2)]
"""Sizes and counts."""

JOB_SIZE = 3


def _begin(id: int, ids: str | None, size: int | None, count: int) -> DeviceUse:
    devices = {f"gpu:{id}" for id in (ids or "").split(",")} & SIZES.keys()
    use = DeviceUse(id, record.here(), {device: size or SIZES[device] for device in devices}, count, time.monotonic())
    record.device_uses.append(use)
    record.worked()
    return use


@task
def render(id: int, size: int | None, count: int, seconds: float) -> None:
    use = _begin(id, os.environ.get("RINGCAST_DEVICE"), size, count)
    use.planned_end = use.began + seconds
    time.sleep(seconds)


@job(name="swarm.transcribe", placement=Device("gpu", size=JOB_SIZE))
def transcribe(id: int, seconds: float) -> None:
    render(id, JOB_SIZE, 1, seconds)


class Model(Actor, name="swarm.Model"):
    def __init__(self, id: int, size: int | None, count: int) -> None:
        self._need = id, size, count

    async def on_start(self) -> None:
        id, size, count = self._need
        self._use = _begin(id, self.context.device, size, count)
        self.context.after(1.0, self.finish)  # Its spawner may be lost, and could then not stop it.

    async def finish(self) -> None:
        await self.context.stop(self.context.me)

    async def on_stop(self, reason: str) -> None:
        self._use.ended = time.monotonic()


async def use_device(node: Node, rng: Random) -> None:
    id = next(record.ids)
    size, count = rng.choice(NEEDS)
    on = Device("gpu", size=size, count=count)
    seconds = rng.choice([0, 0.05, 0.3])
    kind = rng.choice(["task", "task", "job", "actor"])
    if kind == "actor":
        await node.spawn(props(Model, id, size, count), restart=TRANSIENT, on=on)
        return
    with contextlib.suppress(*ERRORS):
        if kind == "task":
            await node.tasks(on=on, priority=rng.choice(PRIORITIES)).submit(render, id, size, count, seconds)
        else:
            await (await node.enqueue(transcribe, id, seconds)).result()
        # Only its last use is known to have run to its end. Earlier ones may have been killed.
        last = next(use for use in reversed(record.device_uses) if use.id == id)
        last.ended = last.planned_end

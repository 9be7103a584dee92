"""Blocking code in tasks, jobs, isolated objects and threads, which calls an actor through `own_node`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from random import Random

from ringcast import Actor, Labels, Node, handler, job, own_node, task

from ..record import Callout, record
from .operations import ERRORS, attempt

STEPS = 4


class Desk(Actor, name="swarm.Desk", idle_after=2.0):
    async def note(self, id: int, run: int, step: int) -> int:
        record.callouts[id].steps[run].append(step)
        return id

    async def repeat(self, id: int) -> AsyncIterator[int]:
        for _ in range(100):
            yield id


def call_out(id: int) -> int | None:
    """Tell, ask and stream, and return the reply. Return None after a failure."""
    callout = record.callouts[id]
    run = len(callout.steps)
    callout.steps.append([])
    node = own_node()
    desk = node.ref(Desk, id % 6)
    try:
        for step in range(STEPS - 1):
            node.tell(desk.note, id, run, step)
        time.sleep(callout.seconds)
        reply = node.call(desk.note, id, run, STEPS - 1)
        return max(reply, next(node.stream(desk.repeat, id)))
    except ERRORS:
        return None


@task
def in_task(id: int) -> int | None:
    return call_out(id)


@job(name="swarm.call_out")
def in_job(id: int) -> int | None:
    return call_out(id)


class Nowhere(Actor, name="swarm.Nowhere", placement=Labels(room="none")):
    async def note(self) -> None: ...


@job(name="swarm.call_nobody")
def call_nobody(id: int) -> None:
    """Fail with `Unreachable`, which uses up the job's only try."""
    record.callouts[id].steps.append([])
    node = own_node()
    node.call(node.ref(Nowhere, id).note)


class Device:
    def call_out(self, id: int) -> int | None:
        return call_out(id)


class Outpost(Actor, name="swarm.Outpost", idle_after=2.0):
    async def on_start(self) -> None:
        self.device = await self.context.isolate(Device)

    @handler(cancellable=True)
    async def in_object(self, id: int) -> int | None:
        return await self.device.call(Device.call_out, id)

    @handler(cancellable=True)
    async def in_thread(self, id: int) -> int | None:
        return await asyncio.to_thread(call_out, id)


async def start(node: Node, rng: Random) -> None:
    one = Callout(seconds=rng.choice([0, 0.01, 0.3]))
    record.callouts[one.id] = one
    place = rng.choice(["task", "job", "object", "thread", "failing job"])
    outpost = node.ref(Outpost, rng.randrange(6))
    patience = rng.choice([None, 0.1]) if "cancel" in record.on else None
    with attempt(one, TimeoutError):
        async with asyncio.timeout(patience):
            if place == "task":
                one.result = await node.submit(in_task, one.id)
            elif place == "job":
                one.result = await (await node.enqueue(in_job, one.id)).result()
            elif place == "failing job":
                await (await node.enqueue(call_nobody, one.id)).result()
            else:
                one.result = await (outpost.in_object if place == "object" else outpost.in_thread)(one.id)

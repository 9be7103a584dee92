"""The kinds of work that run blocking code or hold a device. They need real worker processes.

Work that is to be cut off lasts for an hour, so nothing here races with the real clock.
"""

from __future__ import annotations

import asyncio
import itertools
import time
from collections.abc import AsyncIterator, Callable

from ringcast import Actor, CallTimeout, Device, Node, RunCancelled, handler, job, own_node, props, task, using

from .work import IDLE_AFTER, LONG, MOMENT, SHORT_PAUSES, Plain, Refused, Work, raising

KINDS: dict[str, Work] = {}

HOUR = 3600.0

CARD = Device("card")


def kind(work: Work) -> Work:
    KINDS[work.__name__] = work
    return work


@task
def block(seconds: float, fails: bool = False) -> None:
    time.sleep(seconds)
    if fails:
        raise Refused


@task
def call_actors(key: str) -> None:
    """Use `own_node` in each way in which a call can end."""
    node = own_node()
    actor = node.ref(Plain, key)
    node.call(actor.answer)
    node.tell(actor.answer)
    assert list(node.stream(actor.count)) == [1, 2]
    with raising(Refused):
        node.call(actor.refuse)
    with raising(Refused):
        list(node.stream(actor.count, fails=True))
    for _ in node.stream(actor.count, HOUR):
        break
    with raising(CallTimeout):
        node.call(using(actor, timeout=MOMENT).wait_until_cancelled)


def wait_for_actor(key: str) -> None:
    node = own_node()
    node.call(using(node.ref(Plain, key), timeout=HOUR).wait_until_cancelled)


@job(name="garbage.block", tries=2, backoff=SHORT_PAUSES)
def blocking_job(seconds: float, fails: bool = False) -> None:
    block(seconds, fails)


@job(name="garbage.blocking_overrun", timeout=MOMENT)
def overrunning_job() -> None:
    time.sleep(HOUR)


@job(name="garbage.calling")
def calling_job(key: str, *, hangs: bool = False) -> None:
    (wait_for_actor if hangs else call_actors)(key)


@job(name="garbage.on_card", placement=CARD)
def job_on_card(seconds: float, fails: bool = False) -> None:
    block(seconds, fails)


def run_in_object(_object: object, code: Callable[..., None], *args: object) -> None:
    code(*args)


class OwnProcess(Actor, name="garbage.OwnProcess", isolated=True, idle_after=IDLE_AFTER):
    async def block(self, *, fails: bool) -> None:
        block(0, fails)

    @handler(timeout=MOMENT)
    async def overrun(self, *, yields: bool) -> None:
        if yields:
            await asyncio.sleep(HOUR)
        block(HOUR)

    async def call_actors(self) -> None:
        self.context.after(0, self.items_of_other)
        await self.context.checkpoint(1)

    async def items_of_other(self) -> None:
        async for _ in self.context.ref(OwnProcess, "other").items():
            break

    async def items(self) -> AsyncIterator[int]:
        for number in itertools.count():
            yield number


class Isolating(Actor, name="garbage.Isolating", idle_after=IDLE_AFTER):
    async def on_start(self) -> None:
        self.isolated = await self.context.isolate(object)

    async def block(self, *, fails: bool) -> None:
        await self.isolated.call(run_in_object, block, 0, fails)

    async def call_actors(self, key: str) -> None:
        await self.isolated.call(run_in_object, call_actors, key)


async def cancel_task(submitted: asyncio.Task[None]) -> None:
    await asyncio.sleep(LONG)
    assert submitted.cancel()
    await asyncio.wait([submitted])


async def cancel_job(node: Node, function: object, *args: object, **kwargs: object) -> None:
    run = await node.enqueue(function, *args, **kwargs)
    await asyncio.sleep(LONG)
    await run.cancel()
    with raising(RunCancelled):
        await run.result()


@kind
async def blocking_jobs(node: Node, number: int) -> None:
    await (await node.enqueue(blocking_job, 0)).result()
    with raising(Refused):
        await (await node.enqueue(blocking_job, 0, fails=True)).result()
    with raising(CallTimeout):
        await (await node.enqueue(overrunning_job)).result()
    await cancel_job(node, blocking_job, HOUR)


@kind
async def blocking_tasks(node: Node, number: int) -> None:
    await node.submit(block, 0)
    await node.map(block, [0, 0])
    with raising(Refused):
        await node.submit(block, 0, fails=True)
    with raising(CallTimeout):
        await node.tasks(timeout=MOMENT, retries=0).submit(block, HOUR)
    await cancel_task(node.submit(block, HOUR))


@kind
async def isolated_object(node: Node, number: int) -> None:
    actor = using(node.ref(Isolating, number), timeout=HOUR)
    await actor.block(fails=False)
    with raising(Refused):
        await actor.block(fails=True)


@kind
async def isolated_actor(node: Node, number: int) -> None:
    actor = using(node.ref(OwnProcess, number), timeout=HOUR)
    await actor.block(fails=False)
    with raising(Refused):
        await actor.block(fails=True)
    await actor.call_actors()
    await actor.items_of_other()
    for yields in (True, False):
        with raising(CallTimeout):
            await actor.overrun(yields=yields)


@kind
async def own_node_in_processes(node: Node, number: int) -> None:
    await (await node.enqueue(calling_job, f"job {number}")).result()
    await cancel_job(node, calling_job, f"cancelled job {number}", hangs=True)
    await node.submit(call_actors, f"task {number}")
    await using(node.ref(Isolating, number), timeout=HOUR).call_actors(f"object {number}")


@kind
async def jobs_with_a_device(node: Node, number: int) -> None:
    await (await node.enqueue(job_on_card, 0)).result()
    with raising(Refused):
        await (await node.enqueue(job_on_card, 0, fails=True)).result()
    # One of the two holds the device, and the other waits for it.
    await asyncio.gather(*(cancel_job(node, job_on_card, HOUR) for _ in range(2)))


@kind
async def tasks_with_a_device(node: Node, number: int) -> None:
    tasks = node.tasks(on=CARD, retries=0)
    await asyncio.gather(*(tasks.submit(block, 0) for _ in range(2)))
    with raising(Refused):
        await tasks.submit(block, 0, fails=True)
    with raising(CallTimeout):
        await node.tasks(on=CARD, retries=0, timeout=MOMENT).submit(block, HOUR)
    # One of the two holds the device, and the other waits for it.
    await asyncio.gather(*(cancel_task(tasks.submit(block, HOUR)) for _ in range(2)))


@kind
async def actor_with_a_device(node: Node, number: int) -> None:
    actor = await node.spawn(props(Plain), on=CARD)
    await actor.answer()
    await node.stop(actor)

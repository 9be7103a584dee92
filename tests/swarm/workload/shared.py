"""A queue, two kinds of topic, a dict, locks, a semaphore and a limiter, used from every node."""

from __future__ import annotations

import asyncio
import contextlib
from random import Random

from ringcast import Backoff, Dict, LockLost, Node, NodeStopped, Queue, Topic, task

from ..record import Entry, Hold, Listener, Lookup, Publication, Put, Update, record
from .actors import Planned
from .operations import ERRORS, attempt

TRIES = 3
LIMIT, PERIOD = 10, 1.0
LISTS = range(3)
LOCKS = {"lock-0": 1, "lock-1": 1, "semaphore": 2}


def jobs(node: Node) -> Queue[int]:
    return node.queue("jobs", int, tries=TRIES, backoff=Backoff(0.05, limit=0.2))


def news(node: Node) -> Topic[int]:
    return node.topic("news", int, keep=3600)


def lists(node: Node) -> Dict[int, list[int]]:
    return node.dict("lists", list[int])


async def put(node: Node, rng: Random) -> None:
    job = Put(
        delay=rng.choice([0, 0, 0, 2.5]),
        seconds=rng.choice([0, 0.01, 0.3, 1.5]),
        failures=rng.choice([0, 0, 0, 0, 1, TRIES + 100]),
        is_repeated=rng.random() < 0.3,
    )
    record.puts[job.id] = job
    with attempt(job):
        if job.is_repeated:
            with contextlib.suppress(*ERRORS):
                await jobs(node).put(job.id, delay=job.delay, id=job.id)
        await jobs(node).put(job.id, delay=job.delay, id=job.id if job.is_repeated else None)


async def take(node: Node, rng: Random) -> None:
    """Handle items until the node leaves, in one of the two ways."""
    if rng.random() < 0.6:
        await jobs(node).serve(_do, at_once=3)
        return
    with contextlib.suppress(NodeStopped):
        while True:
            with contextlib.suppress(Planned):
                async with jobs(node).take() as id:
                    await _do(id)


async def _do(id: int) -> None:
    job = record.puts[id]
    job.taken.append((record.now, record.here()))
    await asyncio.sleep(job.seconds)
    record.worked()
    if job.raised < job.failures:
        job.raised += 1
        raise Planned(id)
    job.done += 1


async def publish(node: Node, rng: Random) -> None:
    """Publish one message after the other under one key, so that they have an order."""
    while record.is_loading and record.here() not in record.leaving:
        message = Publication()
        record.publications[message.id] = message
        with attempt(message):
            await news(node).publish(message.id, key=message.process)
        await asyncio.sleep(rng.expovariate(2))


async def subscribe(node: Node, rng: Random) -> None:
    """Share one cursor with all other nodes, until the node leaves."""
    async with contextlib.AsyncExitStack() as stack:
        while True:
            try:
                inbox = await stack.enter_async_context(news(node).subscribe(cursor="all"))
                break
            except NodeStopped:
                return
            except ERRORS:
                await asyncio.sleep(0.1)
        async for id in inbox:
            record.publications[id].received.append((record.now, record.here()))
            record.worked()
            await asyncio.sleep(rng.choice([0, 0.01, 0.2]))


async def tick(node: Node, rng: Random) -> None:
    """Publish on the topic that keeps nothing. Each message is its publisher's name and its number there."""
    times = record.ticks_sent[record.here()]
    while record.is_loading and record.here() not in record.leaving:
        with contextlib.suppress(*ERRORS):
            for _ in range(rng.choice([1, 1, 20])):
                began = record.now
                await node.topic("ticker", tuple[str, int]).publish((record.here(), len(times)))
                times.append(began)
        await asyncio.sleep(rng.expovariate(3))


async def listen(node: Node, rng: Random) -> None:
    """Read the topic that keeps nothing, until the node leaves."""
    with contextlib.suppress(*ERRORS):
        async with node.topic("ticker", tuple[str, int]).subscribe() as inbox:
            record.listeners.append(listener := Listener(record.here(), record.now, inbox))
            async for publisher, number in inbox:
                listener.heard[publisher].append(number)


@task
def append(ids: list[int], id: int) -> None:
    ids.append(id)


async def use_dict(node: Node, rng: Random) -> None:
    if rng.random() < 0.6:
        record.updates.append(update := Update(key=rng.choice(LISTS)))
        with attempt(update):
            await lists(node).update(update.key, append, update.id)
    else:
        record.lookups.append(lookup := Lookup(key=rng.choice(LISTS)))
        with attempt(lookup):
            lookup.found = await lists(node).get(lookup.key) or []


async def hold(node: Node, rng: Random) -> None:
    name, timeout = rng.choice(list(LOCKS)), rng.choice([0, 1.0, None, None])
    record.holds.append(held := Hold(name=name, places=LOCKS[name]))
    with attempt(held, TimeoutError, LockLost):
        is_lock = held.places == 1
        async with node.lock(name, timeout=timeout) if is_lock else node.semaphore(name, 2, timeout=timeout) as fence:
            held.fence, held.entered = fence, record.now
            try:
                await asyncio.sleep(rng.choice([0, 0.02, 0.3, 1.0]))
            finally:
                held.left = record.now


async def pass_limiter(node: Node, rng: Random) -> None:
    record.entries.append(entry := Entry())
    with attempt(entry, TimeoutError):
        async with node.limiter("limiter", LIMIT, PERIOD, timeout=rng.choice([0, 1.0, None])):
            entry.entered = record.now

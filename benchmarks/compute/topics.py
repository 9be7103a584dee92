"""Small dicts from one process to two others: by a topic, by tells, and by Redis pub/sub."""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Iterator
from typing import Any

from benchmarks.servers import redis_server
from ringcast import tell

from ._comparison import Comparison, medians
from ._members import SLICES, Members, msgpack, redis_at, three_members

PIPELINE = 100


def _message(number: int) -> dict[str, Any]:
    return {"n": number, "who": "ann", "cents": 250}


async def _topic(members: Members, count: int, *, beside_idle: bool) -> float:
    topic, probes = members.node.topic(uuid.uuid4().hex, dict[str, Any]), members.probes.values()
    for place, probe in enumerate(probes):
        await probe.listen(topic.name, count, beside_idle=beside_idle and place == 0)
    begun = time.perf_counter()
    for number in range(count):
        await topic.publish(_message(number))
    await asyncio.gather(*(probe.finish() for probe in probes))
    return count / (time.perf_counter() - begun)


async def _tells(members: Members, count: int) -> float:
    one, other = members.probes.values()
    begun = time.perf_counter()
    for number in range(count):
        await tell(one.take, message := _message(number))
        await tell(other.take, message)
    await asyncio.gather(one.counted(), other.counted())
    return count / (time.perf_counter() - begun)


async def _redis(members: Members, count: int, port: int) -> float:
    name, probes, pack = uuid.uuid4().hex, members.probes.values(), msgpack.Packer().pack
    await asyncio.gather(*(probe.listen_to_redis(port, name, count) for probe in probes))
    async with redis_at(port) as redis:
        begun = time.perf_counter()
        for first in range(0, count, PIPELINE):
            pipeline = redis.pipeline(transaction=False)
            for number in range(first, min(first + PIPELINE, count)):
                pipeline.publish(name, pack(_message(number)))
            await pipeline.execute()
        await asyncio.gather(*(probe.finish() for probe in probes))
        return count / (time.perf_counter() - begun)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    count = max(int(200_000 / SLICES * scale), 100)
    with redis_server(settings={"appendonly": "no"}) as server, three_members() as (runner, members):
        ours, beside_idle, tells, theirs = medians(
            rounds * SLICES,
            lambda: runner.run(_topic(members, count, beside_idle=False)),
            lambda: runner.run(_topic(members, count, beside_idle=True)),
            lambda: runner.run(_tells(members, count)),
            lambda: runner.run(_redis(members, count // 5, server.port)),
        )
    yield Comparison("small dicts to 2 nodes", "messages/s", ours, "a tell to each", tells, at_least=0.8)
    yield Comparison("the same", "messages/s", ours, "Redis pub/sub", theirs, at_least=1.5)
    yield Comparison("beside a subscriber that stands still", "messages/s", beside_idle, "without", ours, at_least=0.95)

"""A lock beside asks and beside redis-py's lock, its hand-over after SIGKILL, and a limiter at its full rate."""

from __future__ import annotations

import asyncio
import statistics
import time
import uuid
from collections.abc import Iterator
from typing import Any

from benchmarks.servers import redis_server
from ringcast import Local, props
from ringcast.runtime.shared.locks.locks import LockOwner
from ringcast.runtime.shared.owner import SHARDS, shard_of

from ._comparison import Comparison, medians
from ._members import SLICES, Members, Probe, redis_at, three_members


async def _remote_lock(members: Members) -> tuple[str, str]:
    """Return the name of an unused lock that another member owns, and that member."""
    node = members.node
    for name in (uuid.uuid4().hex for _ in range(100 * SHARDS)):
        if (owner := (await node.locate(node.ref(LockOwner, shard_of(name)))).id) != node.id:
            return name, owner
    raise AssertionError("the measuring node owns all locks")


async def _cycles(lock: Any, count: int) -> float:
    begun = time.perf_counter()
    for _ in range(count):
        async with lock:
            pass
    return (time.perf_counter() - begun) / count * 1e6


async def _asks(probe: Probe, count: int) -> float:
    begun = time.perf_counter()
    for _ in range(count):
        await probe.take(1)
    return (time.perf_counter() - begun) / count * 1e6


async def _kill(members: Members) -> tuple[float, bool]:
    """Kill a member that holds one lock and owns another. Return the hand-over time, and whether the other was kept."""
    node, held = members.node, uuid.uuid4().hex
    owned, victim = await _remote_lock(members)
    survivor = next(probe for member, probe in members.probes.items() if member != victim)
    await asyncio.gather(survivor.hold(owned), members.probes[victim].hold(held))
    freed, kept = (asyncio.create_task(_cycles(node.lock(name, timeout=60), 1)) for name in (held, owned))
    await asyncio.sleep(0.3)
    begun = time.perf_counter()
    await asyncio.gather(members.kill(victim), freed)
    seconds = time.perf_counter() - begun
    await members.add()
    return seconds, await survivor.is_working() and kept.cancel()


async def _limit(members: Members, seconds: int) -> tuple[int, int]:
    probes = [await members.node.spawn(props(Probe), on=Local()), *members.probes.values()]
    before, begin = sum([await probe.calls() for probe in probes]), time.time() + 0.1
    entries = sum(await asyncio.gather(*(probe.enter("limit", begin, seconds) for probe in probes)))
    return entries, 2 * (sum([await probe.calls() for probe in probes]) - before)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    count, kills, seconds = (max(int(full * scale), 1) for full in (3000 / SLICES, 20, 10))
    with redis_server(settings={"appendonly": "no"}) as server, three_members() as (runner, members):
        name, owner = runner.run(_remote_lock(members))
        redis = redis_at(server.port)
        ours, ask, theirs = medians(
            rounds * SLICES,
            lambda: runner.run(_cycles(members.node.lock(name), count)),
            lambda: runner.run(_asks(members.probes[owner], count)),
            lambda: runner.run(_cycles(redis.lock(name, timeout=30), count)),
        )
        runner.run(redis.aclose())
        yield Comparison("take and release a lock of another node", "µs", ours, "one ask", ask, at_most=3)
        yield Comparison("the same", "µs", ours, "redis-py's lock", theirs, at_most=1.2)
        entries, messages = runner.run(_limit(members, seconds))
        yield Comparison("limiter of 1,000/s on 3 nodes", "entries/s", entries / seconds, at_least=950, at_most=1000)
        yield Comparison("the same", "messages/entry", messages / max(entries, 1), at_most=0.1)
        times, kept = zip(*(runner.run(_kill(members)) for _ in range(kills)), strict=True)
        yield Comparison("holder killed: until the next has it", "s", statistics.median(times), at_most=0.5)
        yield Comparison("owner killed: the holder keeps it", f"of {kills}", sum(kept), at_least=kills)

"""The processes of `scale`: ``python -m benchmarks.growth.scale_node member|live|join …``.

A member counts its membership traffic, prints each view that it installs, and prints its counts for each line on stdin.
Times are in seconds of the monotonic clock, which all processes of a machine share.
"""

import asyncio
import gc
import json
import os
import random
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.harness.counter import Counter
from ringcast import Node, Seeds, Unreachable, ViewChanged, run
from ringcast.actors.naming import wire_name
from ringcast.discovery.partitions.ring import key_hash, partition_of
from ringcast.discovery.transport.datagrams import Datagrams
from ringcast.discovery.transport.link import MembershipLink

__all__ = ["Sent"]

ASKS = 20_000
BATCH = 500


class Sent:
    """Counts the membership traffic that this process sends, before TLS."""

    def __init__(self) -> None:
        self.messages = self.bytes = 0
        for cls, name in ((Datagrams, "send"), (MembershipLink, "write")):
            setattr(cls, name, self._counting(getattr(cls, name)))

    def _counting(self, send: Callable[..., None]) -> Callable[..., None]:
        def counted(*args: Any) -> None:
            self.messages += 1
            self.bytes += len(args[-1])
            send(*args)

        return counted


def say(**what: object) -> None:
    print(json.dumps(what), flush=True)


async def member(cluster: str, seeds: list[str]) -> None:
    sent, loop = Sent(), asyncio.get_running_loop()
    async with Node(cluster=cluster, discovery=[Seeds(seeds)] if seeds else [], tls=False) as node:
        events = node.events()
        say(address=node.address, members=len(node.view.members), at=time.monotonic())

        async def views() -> None:
            async for event in events:
                if isinstance(event, ViewChanged):
                    say(members=len(event.view.members), at=time.monotonic())

        watching = asyncio.create_task(views())
        while await loop.run_in_executor(None, sys.stdin.readline):
            say(messages=sent.messages, bytes=sent.bytes, cpu=time.process_time(), at=time.monotonic())
        watching.cancel()


async def activate(node: Node, count: int) -> None:
    for first in range(0, count, BATCH):
        await asyncio.gather(*(node.ref(Counter, key).count() for key in range(first, min(first + BATCH, count))))


async def live(count: int) -> None:
    """Print the speed of asks spread over `count` live actors, and the memory per actor."""
    async with Node(cluster="live", discovery=[], tls=False) as node:
        await activate(node, 100)
        gc.collect()
        before, begun = resident_bytes(), time.perf_counter()
        await activate(node, count)
        seconds = time.perf_counter() - begun
        gc.collect()
        size = (resident_bytes() - before) / count
        keys, refs = random.Random(0), [node.ref(Counter, key) for key in range(count)]
        waits: list[float] = []
        for number in range(ASKS):
            begun = time.perf_counter()
            await refs[keys.randrange(count)].echo(number)
            waits.append((time.perf_counter() - begun) * 1e6)
        waits.sort()
        say(p50_us=waits[ASKS // 2], p99_us=waits[ASKS * 99 // 100], bytes=size, activations=count / seconds)


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def answered(ref: Counter, since: float) -> float:
    """Return the time until an actor answers, retrying while its node is unreachable."""
    while True:
        try:
            await ref.count()
            return time.monotonic() - since
        except Unreachable:
            await asyncio.sleep(0.01)


async def join(count: int) -> None:
    """Print the time from a join's view until each partition of the new node has answered.

    One actor of each partition is asked, concurrently and with retries.
    """
    name = wire_name(Counter)
    of_partition = {partition_of(key_hash(name, key)): key for key in range(count)}
    async with Node(cluster="join", discovery=[], tls=False) as node:
        await activate(node, count)
        gc.collect()
        events = node.events()
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "benchmarks.growth.scale_node", "member", "join", node.address),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.DEVNULL,
        )
        try:
            async for event in events:
                if isinstance(event, ViewChanged) and len(event.view.members) == 2:
                    break
            viewed = time.monotonic()
            refs = [node.ref(Counter, key) for key in of_partition.values()]
            moved = [ref for ref in refs if (await node.locate(ref)).id != node.id]
            lasted = [await each for each in asyncio.as_completed([answered(ref, viewed) for ref in moved])]
            say(seconds=max(lasted), half=statistics.median(lasted), moved=len(moved), left=node.stats()["actors"])
        finally:
            process.terminate()
            await process.wait()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["member", cluster, *seeds]:
            run(member(cluster, seeds))
        case ["live", count]:
            run(live(int(count)))
        case ["join", count]:
            run(join(int(count)))
        case _:
            sys.exit(f"member, live or join, not {sys.argv[1:]}")

"""Where activating, spawning, restarting and saving spend the event loop's CPU time, by folder of the product.

All work runs on one node, so replication and the network are left out. Garbage collections are a step of their own.
``python -m benchmarks profile`` does the same for asks and tells.
"""

from __future__ import annotations

import asyncio
import gc
import os
import re
import tempfile
import time
from collections.abc import Awaitable, Iterable

from benchmarks.comparison import Comparison
from benchmarks.sampler import Sampler
from benchmarks.steps import Place
from ringcast import Node, props, run, tell

from .activations import in_turn
from .saves import Wallet
from .spawning import CHILDREN, IN_FLIGHT, Crew, Gauge, Stopwatch

_FOLDER = re.compile(r"/(runtime/\w+|actors|discovery)/[\w/]+\.py$")


def _collecting(phase: str, info: object) -> None:
    """Take the sample that has become due during a garbage collection."""


def folder_of(stack: tuple[Place, ...]) -> str:
    for code, _ in stack:
        if code is _collecting.__code__:
            return "garbage collector"
        if found := _FOLDER.search(code.co_filename):
            return found[1]
    return "asyncio and the caller"


async def profile(title: str, count: int, work: Awaitable[object]) -> list[Comparison]:
    began, sampler = time.thread_time(), Sampler().start()
    await work
    each = (time.thread_time() - began - sampler.own) / count * 1e6
    shares = sorted(sampler.stop(folder_of).items(), key=lambda step: -step[1])
    steps = [Comparison(f"of that, {name}", "µs", share * each) for name, share in shares if share >= 0.02]
    return [Comparison(title, "µs", each), *steps]


async def profile_all(store: str, rounds: int, count: int) -> list[Comparison]:
    async def save_all(times: int) -> None:
        for _ in range(times):
            await asyncio.gather(*(wallet.add(1) for wallet in wallets))

    async with Node(discovery=[], store=store) as node:
        wallets = [node.ref(Wallet, key) for key in range(count // 10)]
        await save_all(1)
        rows = await profile("a save among many at once", rounds * len(wallets), save_all(rounds))
        rows += await profile("an activation", count, in_turn(node, range(count)))
        watch, crew = Stopwatch([node.ref(Gauge, 0)]), await node.spawn(props(Crew, 0))
        await tell(crew.hire, count, IN_FLIGHT)
        rows += await profile("a spawn under a supervisor", count, watch.lap(count))
        await tell((await crew.child("0")).trip)
        return rows + await profile("a child's restart under OneForAll", count, watch.lap(count))


def measure(rounds: int, scale: float) -> Iterable[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "critical")
    gc.callbacks.append(_collecting)
    with tempfile.TemporaryDirectory() as folder:
        yield from run(profile_all(f"sqlite:///{folder}/state.db", rounds, max(int(CHILDREN * scale), 100)))

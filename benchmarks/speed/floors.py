"""Bare programs with ringcast's calling convention and almost none of its work, beside the baselines of `calls`.

They route nothing and have no mailbox, deadline or flow control. They show what the convention alone costs.
The floors of saves and of an idle node are in `saves` and `idle`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Any

from benchmarks.__main__ import run as run_module
from benchmarks.comparison import Comparison, medians
from benchmarks.limits import pack
from benchmarks.workloads import IN_FLIGHT, count_of, payload, pipelined
from ringcast import run
from ringcast.runtime.activation.cell import INLINE_WINDOW
from ringcast.runtime.links.outbound import FLUSH_AT


class BareRef:
    """Runs a handler in the caller's task. It reads the clock for the lease, and yields once the window is over."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self._until = 0.0

    async def _handler(self, number: int) -> int:
        return number

    async def echo(self, *args: Any, **kwargs: Any) -> int:
        now = monotonic()
        if not self._until:
            self._until = now + INLINE_WINDOW
            asyncio.get_running_loop().call_soon(setattr, self, "_until", 0.0)
        value = await self._handler(*args)
        if monotonic() > self._until:
            await asyncio.sleep(0)
        return value


async def bare_tell(method: Any, /, *args: Any, **kwargs: Any) -> None:
    """Pack a frame and add it to a batch that is never sent."""
    frames = method.__self__.frames
    frames.append(pack([2, 1, 0, 1, args[0]]))
    if len(frames) == FLUSH_AT:
        frames.clear()


async def tells(count: int) -> float:
    ref, began = BareRef(), monotonic()
    for number in range(count):
        await bare_tell(ref.echo, payload(number))
    return count / (monotonic() - began)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    def limit(name: str) -> Callable[[], float]:
        return lambda: run_module("limits", name, str(scale), "")[0].rate

    told, t3 = medians(rounds, lambda: run(tells(count_of("R3", scale))), limit("T3"))
    yield Comparison("await tell(…) that only packs its frame", "/s", told, "T3", t3)
    count = count_of("L3", scale)
    asked, p2 = medians(rounds, lambda: run(pipelined(BareRef().echo, count, IN_FLIGHT["L3"])).rate, limit("P2"))
    yield Comparison("a local ask that only runs its handler, 1,000 in flight", "/s", asked, "P2", p2)

"""Partitions five nodes into three and two, then heals the network."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from dataclasses import dataclass, field
from typing import Any

from ringcast.discovery.profile import LAN
from tests.namespaces import lan

from .cluster import asked, cluster, shuffled
from .figures import Figure, asks_of, seconds
from .network import cut_off, heal, why_not

__all__ = ["partitions"]

KEYS = range(100)
LASTS = 30.0
RATE = 40.0
"""Asks per second from each minority node to the keys that the minority owned."""

LIMIT = 1.0
SERVES = LAN.lease + 0.5
"""Seconds within which the minority must stop serving."""


@dataclass(slots=True)
class Split:
    """The measurements of network partitions, in seconds.

    Attributes:
        served: From each cut to the end of the minority's last turn.
        answered: From the cut to the majority's first answer, for each key of the minority.
        healed: From each heal until all five nodes have one view, up to a timeout.
    """

    served: list[float] = field(default_factory=list[float])
    answered: list[float] = field(default_factory=list[float])
    healed: list[float] = field(default_factory=list[float])


async def partitions(rounds: int) -> AsyncGenerator[Figure]:
    """Measure partitions, and check that the minority stops serving in time."""
    what = f"partition 3/2 for {LASTS:.0f} s, {rounds} times"
    if (reason := why_not()) is not None:
        yield Figure(what, reason, f"<= {SERVES} s")
        return
    split = await parted(rounds)
    until = f"{max(split.served):.2f} s after the cut"
    yield Figure(f"{what}: the minority serves until", until, f"<= {SERVES} s", max(split.served) <= SERVES)
    answered = f"{seconds(split.answered)} ({len(split.answered)} keys)"
    yield Figure("  its keys answer on the other side", answered)
    yield Figure("  one view after the heal", seconds(split.healed))


async def parted(rounds: int, lasts: float = LASTS, **config: Any) -> Split:
    """Cut two of five nodes off in each round, and return the measurements."""
    split = Split()
    with lan(5) as hosts:
        async with cluster(5, hosts, **config) as found:
            for number in range(rounds):
                minority = shuffled(found.processes, number)[:2]
                majority = found.others(*minority)
                owned = await found.owners(KEYS)
                keys = [key for process in minority for key in owned[process.node_id]]
                await asked(found.processes, keys)
                for process in minority:
                    await process.do("asks", keys=keys, rate=RATE, turn=0.0, limit=LIMIT)
                await asyncio.sleep(LIMIT)
                others = [process.host for process in majority if process.host is not None]
                cut = [process.host for process in minority if process.host is not None]
                try:
                    for host in cut:
                        cut_off(host, others)
                    at = time.monotonic()
                    rows = await asked(majority, keys, 20.0)
                    await asyncio.sleep(max(0.0, at + lasts - time.monotonic()))
                    asks = [ask for p in minority for ask in asks_of(await p.do("end_asks", LIMIT + 30))]
                finally:
                    for host in cut:
                        heal(host)
                healed = time.monotonic()
                turns = [ask.ended - at for ask in asks if ask.ended is not None]
                split.served.append(max(turns))
                split.answered += [row[1] - at for row in rows]
                split.healed.append(await found.settled() - healed)
    return split

"""The workloads: their messages, sizes, concurrency and timing.

* L1, L2, L3: local tells until all are handled; asks one at a time; asks with 1,000 in flight.
* R1 to R4: remote asks one at a time; with 256 in flight; tells until all are handled; asks that carry 1 MiB one way.
* E1 to E4: R1 to R4 with TLS, compared with those. R, N2, W2, F1 and the bare baselines use no TLS.
* N1, N2: L2 and R2 through an actor that asks another.
* W1, W2: L3 and R2 with a handler that suspends once, and one actor for each call in flight.
* S1: activation of 10,000 actors. F1: a streamed reply. H1: the first ask on a new connection.
* K1: one ask at a time from each of 1,000 clients of one node.
* M1: R1 while asks of 64 MiB go to another actor over the same connection.

The baselines (*limits*) are T1 to T4 for R1 to R4, P1 to P3 for L1, L3 and L2, T5 (1,000 bare connections) for K1, and
I1 (no large asks) for M1. Workloads and baselines share the drivers here, so they differ only in the function called.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict, dataclass
from typing import TypeAlias

MIB = 1 << 20
BLOB = b"\xa5" * MIB
BULK = bytes(64 * MIB)
NAME = "x" * 32

COUNTS = {
    "L1": 200_000,
    "L2": 20_000,
    "L3": 100_000,
    "R1": 10_000,
    "R2": 100_000,
    "R3": 200_000,
    "R4": 200,
    "S1": 10_000,
    "I1": 10_000,
    "M1": 10_000,
    "H1": 300,
    "N1": 20_000,
    "N2": 50_000,
    "W1": 50_000,
    "W2": 50_000,
    "F1": 1_000_000,
    "K1": 50_000,
    "T1": 10_000,
    "T2": 100_000,
    "T3": 200_000,
    "T4": 200,
    "T5": 50_000,
    "P1": 1_000_000,
    "P2": 500_000,
    "P3": 100_000,
}
IN_FLIGHT = {"L3": 1000, "P2": 1000, "R2": 256, "T2": 256, "N2": 256, "W1": 1000, "W2": 256}
CONNECTIONS = 1000
"""The number of connections in K1 and T5, before scaling."""
BATCH = 250
"""How many actors S1 asks at once."""

Payload: TypeAlias = dict[str, int | str]

clock = time.perf_counter


@dataclass(frozen=True, slots=True)
class Measurement:
    """One run of one workload.

    Attributes:
        bytes_per_actor: Resident memory per active actor; only in S1.
        beside_mb_s: Throughput of the concurrent large messages; only in M1.
    """

    count: int
    seconds: float
    p50_us: float | None = None
    p99_us: float | None = None
    bytes_per_actor: int | None = None
    beside_mb_s: float | None = None

    @property
    def rate(self) -> float:
        """Operations per second."""
        return self.count / self.seconds

    def print(self) -> None:
        """Hand the measurement to the parent process."""
        print(json.dumps(asdict(self)), flush=True)


def payload(i: int) -> Payload:
    return {"id": i, "name": NAME}


def count_of(work: str, scale: float) -> int:
    return max(int(COUNTS[f"R{work[1:]}" if work[0] == "E" else work] * scale), 20)


def connections_of(scale: float) -> int:
    return min(max(int(CONNECTIONS * scale * 10), 4), CONNECTIONS)


async def sequential(call: Callable[[int], Awaitable[object]], count: int, warm: int = 500) -> Measurement:
    """One request at a time, each of them timed."""
    for i in range(min(warm, count)):
        await call(i)
    samples: list[float] = []
    add = samples.append
    start = clock()
    for i in range(count):
        sent = clock()
        await call(i)
        add(clock() - sent)
    return timed(samples, clock() - start)


def timed(samples: list[float], seconds: float) -> Measurement:
    """Return a measurement from the durations of single operations and their total, `seconds`."""
    samples.sort()
    count = len(samples)
    p50, p99 = samples[count // 2], samples[int(count * 0.99)]
    return Measurement(count, seconds, p50_us=p50 * 1e6, p99_us=p99 * 1e6)


async def pipelined(call: Callable[[int], Awaitable[object]], count: int, in_flight: int) -> Measurement:
    """`in_flight` coroutines, each with one request outstanding at a time."""
    numbers = iter(range(count))

    async def worker() -> None:
        for i in numbers:
            await call(i)

    start = clock()
    await asyncio.gather(*[worker() for _ in range(in_flight)])
    return Measurement(count, clock() - start)


async def spread(calls: Sequence[Callable[[int], Awaitable[object]]], count: int) -> Measurement:
    """One request at a time for each of `calls`, all of them at once."""
    numbers = iter(range(count))

    async def worker(call: Callable[[int], Awaitable[object]]) -> None:
        for i in numbers:
            await call(i)

    start = clock()
    await asyncio.gather(*map(worker, calls))
    return Measurement(count, clock() - start)

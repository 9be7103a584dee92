"""Compares the CPU time of operations that run in turn in one process."""

import asyncio
from collections.abc import Awaitable, Callable
from statistics import median, quantiles
from time import monotonic, process_time, thread_time

Operation = Callable[[], Awaitable[object]]


async def compare(base: Operation, other: Operation, *, count: int, rounds: int = 31) -> tuple[float, float]:
    """Return the microseconds of `base`, and how many times as long `other` takes. Both are medians."""

    async def time(operation: Operation) -> float:
        began = thread_time()
        for _ in range(count):
            await operation()
        return (thread_time() - began) / count * 1e6

    times = [(await time(base), await time(other)) for _ in range(rounds)]
    return median(first for first, _ in times), median(second / first for first, second in times)


async def relative_rate(operation: Operation, meanwhile: Operation, *, batch: int) -> float:
    """Repeat `operation` for a second, and return its rate per CPU time of all threads, in an arbitrary unit.

    A shared machine's speed changes by tens of percent within a second. So each batch, which should take less than a
    millisecond, is followed by a fixed piece of work that does not use ringcast, and serves as the unit of time.
    `meanwhile` runs once. Its cost counts for too much unless the process has a core to itself.
    """
    queue, reference = asyncio.Queue[int](), 0.0
    began, end, other = process_time(), monotonic() + 1, asyncio.ensure_future(meanwhile())
    while monotonic() < end or not other.done():
        for _ in range(batch):
            await operation()
        reference -= thread_time()
        for number in range(30):
            await queue.put(number)
            await queue.get()
        reference += thread_time()
    other.result()
    return reference / (process_time() - began - reference)


async def percent_lost(rate: Callable[[bool], Awaitable[float]], rounds: int) -> tuple[float, float]:
    """Return the median percentage by which ``rate(True)`` is below ``rate(False)``, and its standard error."""
    await rate(True)  # imports and warms up
    before, lost = await rate(False), list[float]()
    for _ in range(max(rounds, 2)):
        during, after = await rate(True), await rate(False)
        lost.append(100 * (1 - 2 * during / (before + after)))
        before = after
    lower, middle, upper = quantiles(lost)
    return middle, 0.93 * (upper - lower) / len(lost) ** 0.5  # the factor holds for a normal distribution

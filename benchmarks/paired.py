"""Compares the CPU time of operations that run in turn in one process."""

from collections.abc import Awaitable, Callable
from statistics import median
from time import thread_time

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

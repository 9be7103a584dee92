"""The loads that every system runs. They import only the standard library, since the peers run them too.

A round checks its totals after the clock has stopped: the replies of each key must add up to 1 + 2 + ... + n, and a
sample of the keys is read back.
"""

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence

CALLERS, STEPS, READ_BACK = 64, 10, 10

type ByKey = Callable[[str], Awaitable[int]]


async def step(number: int) -> int:
    return number


async def timed(call: Callable[[], Awaitable[None]], callers: int, seconds: float) -> tuple[int, float]:
    """Let each caller call until the time is up, at least once. Return the number of calls, and the time they took."""
    began = time.perf_counter()

    async def caller() -> int:
        await call()
        count = 1
        while time.perf_counter() < began + seconds:
            await call()
            count += 1
        return count

    return sum(await asyncio.gather(*(caller() for _ in range(callers)))), time.perf_counter() - began


class Additions:
    """Callers add one to the keys that `keys` yields.

    Args:
        add: Adds one to a key, and returns its new total.
        total: Returns a key's total.
        keys: Never ends.
        first: Keys that are used once before anything is timed.
    """

    def __init__(self, add: ByKey, total: ByKey, keys: Iterator[str], first: Sequence[str] = ()) -> None:
        self._add, self._total, self._keys, self._first = add, total, keys, first
        self._counts, self._replies = Counter[str](), Counter[str]()
        self._unchecked: set[str] = set()

    async def warm_up(self) -> None:
        first = iter(self._first)

        async def touch() -> None:
            for key in first:
                await self._add_to(key)

        await asyncio.gather(*(touch() for _ in range(CALLERS)))
        await self.round(0)

    async def round(self, seconds: float) -> tuple[int, float]:
        result = await timed(lambda: self._add_to(next(self._keys)), CALLERS, seconds)
        for key in self._unchecked:
            if self._replies[key] != (count := self._counts[key]) * (count + 1) // 2:
                raise RuntimeError(f"the {count} replies of {key} are not 1 to {count}")
        for key in itertools.islice(self._unchecked, READ_BACK):
            if (found := await self._total(key)) != self._counts[key]:
                raise RuntimeError(f"{key} holds {found} after {self._counts[key]} additions")
        self._unchecked.clear()
        return result

    async def _add_to(self, key: str) -> None:
        reply = await self._add(key)
        self._counts[key] += 1
        self._replies[key] += reply
        self._unchecked.add(key)


class Processes:
    """Callers start processes. `run` takes a new name, records each `step`, and returns the sum of their results."""

    def __init__(self, run: ByKey, callers: int) -> None:
        self._run, self._callers = run, callers
        self._names = (f"{callers}-{number}" for number in itertools.count())

    async def warm_up(self) -> None:
        await timed(self._run_one, 1, 0.2)

    async def round(self, seconds: float) -> tuple[int, float]:
        return await timed(self._run_one, self._callers, seconds)

    async def _run_one(self) -> None:
        if (result := await self._run(next(self._names))) != sum(range(STEPS)):
            raise RuntimeError(f"a process returned {result}, not {sum(range(STEPS))}")


def additions(add: ByKey, total: ByKey, keys: int, *, is_warm: bool = True) -> dict[str, Additions]:
    """Return the loads on one key, on many and on new ones. With `is_warm`, all of the many are in use beforehand."""
    many, chance = [f"k{number}" for number in range(keys)], random.Random(1)
    return {
        "hot": Additions(add, total, itertools.repeat("hot")),
        "many": Additions(add, total, map(chance.choice, itertools.repeat(many)), many if is_warm else ()),
        "new": Additions(add, total, (f"n{number}" for number in itertools.count())),
    }


def processes(run: ByKey) -> dict[str, Processes]:
    return {"alone": Processes(run, 1), "together": Processes(run, CALLERS)}

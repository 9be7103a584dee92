"""The application's table and the loads on it, for every system that can commit together with it.

Both sides insert their rows through SQLAlchemy's ORM. A round counts the rows after the clock has stopped.
"""

import asyncio
import itertools
import random
import statistics
import time
from collections.abc import Awaitable, Callable

from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

from .loads import CALLERS, timed

type ByName = Callable[[str], Awaitable[object]]

DELAY_SAMPLES = 5
"""The messages in one round of `Delays`."""

IDLE = 1.5
"""The most seconds between two of those. They are random, so that they meet a poll at any of its phases."""

POOL = 20
"""The connections of each of the application's engines."""


class Base(DeclarativeBase):
    pass


class Entry(Base):
    __tablename__ = "entry"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


_names = (f"order-{number}" for number in itertools.count())
_arrivals: dict[str, asyncio.Future[float]] = {}


def arrived(name: str) -> None:
    """Tell the load, from any thread, that a sent workflow has come to the point that it measures."""
    if (arrival := _arrivals.pop(name, None)) is not None:
        arrival.get_loop().call_soon_threadsafe(arrival.set_result, time.perf_counter())


async def sent_and_arrived(send: ByName, name: str) -> float:
    """Commit a transaction that sends, and return the seconds from then until `arrived` was called."""
    arrival: asyncio.Future[float] = asyncio.get_running_loop().create_future()
    _arrivals[name] = arrival
    await send(name)
    committed = time.perf_counter()
    return await arrival - committed


class Inserts:
    """Callers each do something that inserts `rows_each` rows, again and again."""

    def __init__(self, work: ByName, rows_each: int, count_rows: Callable[[], Awaitable[int]]) -> None:
        self._work = work
        self._rows_each = rows_each
        self._count_rows = count_rows

    async def warm_up(self) -> None:
        await self.round(0)

    async def round(self, seconds: float) -> tuple[int, float]:
        async def work() -> None:
            await self._work(next(_names))

        before = await self._count_rows()
        count, elapsed = await timed(work, CALLERS, 4 * seconds)  # a peer needs seconds for each caller's first
        if (added := await self._count_rows() - before) != count * self._rows_each:
            raise RuntimeError(f"{count} orders of {self._rows_each} rows have inserted {added}")
        return count, elapsed


class Delays:
    """The median time from a commit to the start of its handler, in a system that is otherwise idle."""

    def __init__(self, send: ByName) -> None:
        self._send = send
        self._random = random.Random(1)

    async def warm_up(self) -> None:
        await sent_and_arrived(self._send, next(_names))

    async def round(self, seconds: float) -> tuple[int, float]:
        delays: list[float] = []
        for _ in range(DELAY_SAMPLES):
            await asyncio.sleep(self._random.uniform(0, IDLE))
            delays.append(await sent_and_arrived(self._send, next(_names)))
        return 1, statistics.median(delays)

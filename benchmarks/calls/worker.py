"""A measured process: it reads one request from each line of its input, and answers with a line of JSON.

The peers and the earlier commit run this too, so all are timed by the same loop. It imports only the standard library.
"""

import asyncio
import json
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn, Protocol

IN_FLIGHT = 256
CENTS = 7
GROUP = 100
"""The messages for which one call of a load of tells stands."""

type Call = Callable[[int], Awaitable[object]]


class Timed(Protocol):
    """A load as the stage sees it. `Load` describes the methods."""

    async def warm_up(self) -> None: ...

    async def round(self, seconds: float) -> tuple[int, float]: ...


@dataclass
class Load:
    """Callers that run at once, each with one call at a time.

    Attributes:
        callers: Each takes an amount of cents.
        answer: What a call with `CENTS` returns. It is checked first, so that no failure is timed.
        first: The least number of calls of the warm-up.
        rate: Calls a second in the last round, which sets the size of the next.
    """

    callers: Sequence[Call]
    answer: object = CENTS
    first: int = 200
    rate: float = 0.0

    async def run(self, count: int) -> None:
        """Make `count` calls in all."""
        amounts = iter(range(count))

        async def work(call: Call) -> None:
            for cents in amounts:
                await call(cents)

        began = time.perf_counter()
        await asyncio.gather(*map(work, self.callers))
        self.rate = count / (time.perf_counter() - began)

    async def warm_up(self) -> None:
        """Check each caller's answer, and find the rate."""
        for call in self.callers:
            if (answer := await call(CENTS)) != self.answer:
                raise RuntimeError(f"the answer was {answer!r}, not {self.answer!r}")
        await self.run(max(4 * len(self.callers), self.first))

    async def round(self, seconds: float) -> tuple[int, float]:
        """Call for about `seconds`. Return the number of calls, and the time that they took."""
        count = max(int(self.rate * seconds), 4 * len(self.callers))
        await self.run(count)
        return count, count / self.rate


@dataclass
class IdleMemory:
    """Measures what each of many idle actors adds to a process's resident memory. It needs Linux.

    A round reports a byte as a microsecond, so that the stage's cost of one call is the bytes of one actor.

    Attributes:
        start_actors: Starts that many more actors, and calls each once.
    """

    start_actors: Callable[[int], Awaitable[None]]
    pid: int

    async def warm_up(self) -> None:
        await self.start_actors(1000)

    async def round(self, seconds: float) -> tuple[int, float]:
        count = int(100_000 * seconds)
        before = self._resident_bytes()
        await self.start_actors(count)
        return count, max(self._resident_bytes() - before, 1) / 1e6

    def _resident_bytes(self) -> int:
        pages = Path(f"/proc/{self.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


async def serve(loads: Mapping[str, Timed], address: str = "") -> NoReturn:
    """Report this process's address, and answer requests. The process ends with its input."""
    answer: object = address
    while True:
        print(json.dumps(answer), flush=True)
        match json.loads(await asyncio.to_thread(sys.stdin.readline) or "null"):
            case ["cpu"]:
                answer = time.process_time()
            case ["warm up", name]:
                await loads[name].warm_up()
                answer = None
            case ["round", name, seconds]:
                answer = await loads[name].round(seconds)
            case ["run", name, count]:
                load = loads[name]
                assert isinstance(load, Load)
                await load.run(count)
                answer = None
            case _:
                os._exit(0)

"""The callers of `with_fastapi`, each on a connection that it keeps: ``web_callers KEYS PORT``.

They speak just enough HTTP, to leave the processor to the server, and check that no update is lost or repeated.
"""

import asyncio
import itertools
import random
import sys
from collections import Counter
from collections.abc import Iterator

import uvloop

from .worker import Call, Load, serve

CALLERS = 64


class Ledger:
    """Adds one cent at a time, so the highest balance of an account must equal the number of its answers."""

    def __init__(self) -> None:
        self._answers = Counter[int]()
        self._highest = Counter[int]()
        self._open = 0

    def caller(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, keys: Iterator[int]) -> Call:
        async def post(_: int) -> None:
            key = next(keys)
            self._open += 1
            writer.write(b"POST /accounts/%d/add/1 HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n" % key)
            head = await reader.readuntil(b"\r\n\r\n")
            if not head.startswith(b"HTTP/1.1 200"):
                raise RuntimeError(f"the route answered {head.splitlines()[0].decode()}")
            length = int(head.partition(b"content-length: ")[2].partition(b"\r")[0])
            self._note(key, int(await reader.readexactly(length)))

        return post

    def _note(self, key: int, balance: int) -> None:
        self._open -= 1
        self._answers[key] += 1
        self._highest[key] = max(self._highest[key], balance)
        if not self._open and self._answers[key] != self._highest[key]:
            raise RuntimeError(f"account {key} holds {self._highest[key]} cents after {self._answers[key]} updates")


async def main(keys: int, port: int) -> None:
    connections = [await asyncio.open_connection("127.0.0.1", port) for _ in range(CALLERS)]
    ledger = Ledger()

    def load(chosen: Iterator[int]) -> Load:
        return Load([ledger.caller(*connection, chosen) for connection in connections], answer=None)

    many = load(itertools.cycle(random.Random(0).sample(range(1, keys + 1), keys)))
    many.first = keys  # every account is in use before anything is timed
    await serve({"hot": load(itertools.repeat(0)), "many": many})


if __name__ == "__main__":
    uvloop.run(main(*map(int, sys.argv[1:])))

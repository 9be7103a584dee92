"""Drains messages that were sent while no node ran: ``backlog DATABASE MESSAGES``.

A client sends them to a thousand keys. The time runs from a node's start until it has handled the last. Each size has a
process and a database of its own, so that the peak of its memory can be compared too.
"""

import asyncio
import sys
import time
from typing import Any, cast

import asyncpg
import psutil

from benchmarks.calls.worker import serve
from ringcast import Client, DurableActor, Node, run

KEYS = 1000


class Account(DurableActor[int], name="benchmarks.Backlog"):
    async def add(self, number: int) -> None:
        if number != self.state:
            raise SystemExit(f"message {number} has come after {self.state} others")
        self.state += 1


class Backlog:
    """Each round sends the messages, and drains them once."""

    def __init__(self, database: str, messages: int) -> None:
        self._database = database
        self._messages = messages
        self._rounds = 0
        self.peak_growth = 0
        """The most bytes by which the process has grown during a drain."""

    async def warm_up(self) -> None:
        async with Node(discovery=[], store=self._database):
            pass

    async def round(self, seconds: float) -> tuple[int, float]:
        self._rounds += 1
        await self._send()
        memory = cast("Any", psutil).Process().memory_info
        before = memory().rss
        began = time.perf_counter()
        async with Node(discovery=[], store=self._database) as node:
            while node.stats()["messages_sent"] < self._messages:
                await asyncio.sleep(0.05)
                self.peak_growth = max(self.peak_growth, memory().rss - before)
            elapsed = time.perf_counter() - began
            saved = [await node.read(node.ref(Account, (self._rounds, key))) or 0 for key in range(KEYS)]
        if sum(saved) != self._messages:
            raise RuntimeError(f"the actors have saved {sum(saved)} of {self._messages} messages")
        print(f"{self._messages:,} messages have grown the node by {self.peak_growth >> 20} MiB", file=sys.stderr)
        return 1, elapsed

    async def _send(self) -> None:
        client = Client()  # it is never connected
        connection = await cast("Any", asyncpg).connect(self._database)
        async with connection.transaction():
            for number in range(self._messages):
                await client.send(connection, client.ref(Account, (self._rounds, number % KEYS)).add, number // KEYS)
        await connection.close()


if __name__ == "__main__":
    run(serve({"drain": Backlog(sys.argv[1], int(sys.argv[2]))}))

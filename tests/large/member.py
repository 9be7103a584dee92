"""One node of the application: ``python -m tests.large.member [SEED ...]``, with the rest in the environment.

Each line of its input is the name of a method of `Orders`, and is answered with a line of JSON. It leaves the cluster
when the input ends. The newest release runs this program too.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import socket
import sqlite3
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import ringcast
from ringcast import NOT_SENT, CallError, Node, Seeds, props, start, using
from ringcast._timing.clock import boot_time
from ringcast.discovery.messages.claims import MemberClaim, Status
from ringcast.discovery.swim.swim import _Peer
from ringcast.runtime.durable import poll
from ringcast.runtime.node.control import Control
from tests.large.application import ACCOUNTS, JOBS, SIZE, Order, Plant, Renderer
from tests.large.size import APPROVALS, CUSTOMERS, DONE_PER_JOB, POOL_SIZE

CALLS_AT_ONCE = 100

counts = Counter[str]()


def count_statements() -> None:
    """Count what SQLite executes. PostgreSQL does its own counting."""
    connect = sqlite3.connect

    def count(statement: str) -> None:
        counts["statements"] += 1

    def connect_and_count(*arguments: Any, **options: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(*arguments, **options)
        connection.set_trace_callback(count)
        return connection

    sqlite3.connect = connect_and_count  # type: ignore[assignment]


def count_requests() -> None:
    """Count the requests of commands, and the bytes of their answers."""
    respond = Control._respond

    async def respond_and_count(*arguments: Any) -> bytes:
        answer = await respond(*arguments)
        counts.update(requests=1, bytes=len(answer))
        return answer

    Control._respond = respond_and_count  # type: ignore[assignment,method-assign]


async def for_each(count: int, work: Callable[[int], Awaitable[object]]) -> None:
    numbers = iter(range(count))

    async def take_turns() -> None:
        for number in numbers:
            await work(number)

    await asyncio.gather(*(take_turns() for _ in range(CALLS_AT_ONCE)))


class Orders:
    """What the test can ask a node to do."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._resources = contextlib.AsyncExitStack()
        self._pools: list[Any] = []
        self._traffic: asyncio.Task[int] | None = None
        self._traffic_ends = False

    async def counts(self) -> dict[str, float]:
        return {**counts, "cpu_seconds": time.process_time()}

    async def stats(self) -> dict[str, float]:
        return {**self._node.stats(), "members": len(self._node.members), "ready": self._node.ready}

    async def open_shared(self) -> None:
        """Do what each process of the application does at its start."""
        node = self._node
        self._plant = await node.supervise(Plant, "plant")
        for number in range(SIZE.shared):
            self._pools.append(await node.pool(props(Renderer), size=POOL_SIZE, name=f"renderers-{number}"))
            await self._resources.enter_async_context(node.topic(f"news-{number}", int).subscribe())
            node.queue(f"mails-{number}", int, tries=1)

    async def close(self) -> None:
        await self._resources.aclose()

    # ---- filling ----

    async def store_rows(self) -> None:
        async def deposit(number: int) -> None:
            key, of_class = divmod(number, SIZE.classes)
            await self._node.ref(ACCOUNTS[of_class], f"a-{key}").deposit(f"c-{key % CUSTOMERS}")

        await for_each(SIZE.rows, deposit)

    async def store_work(self) -> None:
        """Leave runs in each status, failed items in each work queue, and a checkpoint of each child."""
        node = self._node

        async def run_jobs(number: int) -> None:
            for fails in [False] * DONE_PER_JOB + [True]:
                run = await node.enqueue(JOBS[number], fails)
                while await run.status() != ("failed" if fails else "done"):  # noqa: ASYNC110
                    await asyncio.sleep(0.5)  # Waiting for the result would keep the job from being dead-lettered.

        async def switch(number: int) -> None:
            await (await self._plant.child(f"device-{number}")).switch(number)

        await for_each(SIZE.jobs, run_jobs)
        await for_each(SIZE.backlog, lambda number: start(node.ref(Order, number).export))
        await for_each(SIZE.children, switch)
        for number in range(APPROVALS):
            await start(using(node.ref(Order, f"o-{number}"), idempotency_key=f"refund-{number}").refund)
        for number in range(SIZE.shared):
            mails = node.queue(f"mails-{number}", int, tries=1)
            await mails.put(number)
            with contextlib.suppress(LookupError):
                async with mails.take():
                    raise LookupError("no such address")

    async def remember_departures(self) -> None:
        """Give the failure detector the memory of nodes that have left. Starting them all would take hours."""
        node = self._node
        membership: Any = node._membership
        # Their address is a port that this process holds, and on which nothing listens.
        port = self._resources.enter_context(socket.socket())
        port.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{port.getsockname()[1]}"

        def remember() -> None:
            peers = membership._driver._participant._swim._peers
            for _ in range(SIZE.departed):
                id = os.urandom(len(node.id) // 2).hex()
                claim = MemberClaim(id, address, node.view.members[0].incarnation, 0, Status.LEFT)
                peers[id] = _Peer(claim, boot_time())

        membership.run_if_alive(remember)

    async def clean_up(self) -> None:
        """Do what a node does soon after its start, and then each hour."""
        durable = self._node._parts.durable
        await durable._poll._prune(await durable.store.opened())

    async def count_peers(self) -> int:
        """Return how many other nodes the failure detector knows, whether alive or not."""
        membership: Any = self._node._membership
        return len(membership._driver._participant._swim._peers)

    # ---- using the application ----

    async def begin_traffic(self) -> None:
        self._traffic_ends = False
        self._traffic = asyncio.create_task(self._call_until_told())

    async def end_traffic(self) -> int:
        """Return the number of rounds, or raise the error of a failed call."""
        assert self._traffic is not None
        self._traffic_ends = True
        return await self._traffic

    async def _call_until_told(self) -> int:
        """Call one actor of each durable class in turn. A count that skips or repeats is a failure."""
        balances: dict[Any, int] = {}
        for number in itertools.count():
            cls = ACCOUNTS[number % SIZE.classes]
            account = using(self._node.ref(cls, "a-0"), idempotency_key=f"{self._node.id}-{time.time()}")
            balance = await _until_sent(partial(account.deposit, "c-0"))
            assert balances.get(cls, balance - 1) == balance - 1, f"{cls}: {balance} after {balances[cls]}"
            balances[cls] = balance
            await self._node.topic(f"news-{number % SIZE.shared}", int).publish(number)
            if self._traffic_ends and number >= SIZE.classes:
                return number
            await asyncio.sleep(0.05)
        raise AssertionError("unreachable")

    async def count_rows(self) -> int:
        return sum([await self._node.count(cls.by_customer) for cls in ACCOUNTS])

    async def verify(self) -> None:
        """Check that nothing is missing."""

        async def check_child(number: int) -> None:
            child = await self._plant.child(f"device-{number}")
            assert await child.position() == number

        await for_each(SIZE.children, check_child)
        assert await self.count_rows() == SIZE.rows
        for pool in self._pools:
            assert await pool.render("a") == "A"


async def _until_sent(call: Callable[[], Awaitable[int]]) -> int:
    while True:
        try:
            return await call()
        except CallError as error:
            if error.certainty is not NOT_SENT:
                raise
            await asyncio.sleep(0.05)


async def main(seeds: list[str]) -> None:
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    discovery = [Seeds(seeds)]
    async with Node(discovery=discovery, listen=seeds[0], http="127.0.0.1:0") as node:
        orders = Orders(node)
        greeting = {"id": node.id, "address": node.address, "http": node.http_address, "code": ringcast.__file__}
        print(json.dumps(greeting), flush=True)
        while line := await reader.readline():
            print(json.dumps(await getattr(orders, line.decode().strip())()), flush=True)
        await orders.close()


if __name__ == "__main__":
    poll.FIRST_PRUNE = 86_400.0, 86_400.0  # At a random time, its cost would count for some command.
    count_statements()
    count_requests()
    ringcast.run(main(sys.argv[1:]))

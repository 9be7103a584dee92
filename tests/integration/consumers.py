"""Member processes that consume a queue and a kept topic, and what survives when they are killed with SIGKILL."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import sys
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

from ringcast import CallError, Node, Seeds, StoreError
from ringcast.runtime.shared.queues.ledger_owner import LogOwner, QueueOwner

AT_ONCE = 8


async def member(cluster: str, seed: str, store: str) -> None:
    """Carry out the lines of the standard input, and print each number that is handled or published."""
    say = partial(print, flush=True)

    async def consume(kind: str, name: str) -> None:
        if kind == "queue":
            await node.queue(name, int).serve(partial(say, kind), at_once=AT_ONCE)
            return
        if kind == "publish":
            for number in itertools.count(-1, -1):
                await node.topic(name, int, keep=3600).publish(number)
                say(kind, number)
        async with node.topic(name, int, keep=3600).subscribe(cursor="all") as inbox:
            async for number in inbox:
                say(kind, number)

    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", store=store) as node:
        say(node.id)
        tasks: list[asyncio.Task[None]] = []
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.append(asyncio.create_task(consume(*line.split())))
        for task in tasks:
            task.cancel()


class Consumers:
    """The test's node and the other members."""

    def __init__(self, node: Node, store: str) -> None:
        self.node, self._store = node, store
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        self.handled = {"queue": Counter[int](), "topic": Counter[int]()}
        self.published = Counter[int]()
        """Counts the messages that other members have published and seen acknowledged."""
        self._readers: dict[str, asyncio.Task[None]] = {}

    async def add(self) -> None:
        arguments, pipe = (self.node.cluster, self.node.address, self._store), asyncio.subprocess.PIPE
        code = f"import ringcast, {__name__} as m; ringcast.run(m.member{arguments!r})"
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", code, stdin=pipe, stdout=pipe)
        assert process.stdout is not None
        id = (await process.stdout.readline()).decode().strip()
        self.processes[id], self._readers[id] = process, asyncio.create_task(self._count(process.stdout))

    async def _count(self, lines: asyncio.StreamReader) -> None:
        async for line in lines:
            if line.endswith(b"\n"):
                kind, number = line.decode().split()
                (self.published if kind == "publish" else self.handled[kind])[int(number)] += 1

    async def kill(self, id: str) -> None:
        process = self.processes.pop(id)
        process.kill()
        await self._readers.pop(id)
        await process.wait()

    async def owned_by(self, id: str, ref_of: Callable[[str], Any]) -> str:
        """Return a name for which `ref_of` gives an actor of that member."""
        for name in map(str, range(10_000)):
            if (await self.node.locate(ref_of(name))).id == id:
                return name
        raise AssertionError(f"node {id} owns nothing")

    async def survive_kills(self, count: int, values: int) -> dict[str, tuple[int, int]]:
        """Kill a publisher, a consumer and the owner in turn, while 8 tasks each write to a queue, a topic and a dict.

        Returns:
            For each of the three, how much that was acknowledged is lost, and how many extra runs there were.
        """
        node, (taker, owner, *_, publisher) = self.node, self.processes
        queue = node.queue(await self.owned_by(owner, partial(node.ref, QueueOwner)), int)
        topic = node.topic(await self.owned_by(owner, lambda name: node.ref(LogOwner, (name, 0))), int, keep=3600)
        table = node.dict("table", int)
        await table.set_many((number, number) for number in range(count, values))
        stored = {"queue": set[int](), "topic": set[int](), "dict": set(range(count, values))}
        for id, process in self.processes.items():
            assert process.stdin is not None
            orders = f"publish {topic.name}\n" if id == publisher else f"queue {queue.name}\ntopic {topic.name}\n"
            process.stdin.write(orders.encode())
        await _until(lambda: self.published)

        async def write(kind: str, call: Callable[[int], Awaitable[None]], numbers: range) -> None:
            for number in numbers:
                with contextlib.suppress(CallError, StoreError):
                    await call(number)
                    stored[kind].add(number)

        calls: dict[str, Callable[[int], Awaitable[None]]]
        calls = {"queue": queue.put, "topic": topic.publish, "dict": lambda number: table.set(number, number)}
        for third, victim in enumerate((publisher, taker, owner)):
            numbers = range(count * third // 3, count * (third + 1) // 3)
            writing = asyncio.gather(*(write(*call, numbers[n::8]) for call in calls.items() for n in range(8)))
            await _until(partial(self.handled["queue"].get, numbers[len(numbers) // 4]))
            await self.kill(victim)
            stored["topic"].update(self.published)
            await writing
            await _until(lambda: all(stored[kind] <= seen.keys() for kind, seen in self.handled.items()))
        found = self.handled | {"dict": Counter([key async for key, value in table.items() if key == value])}
        return {kind: (len(stored[kind] - seen.keys()), seen.total() - len(seen)) for kind, seen in found.items()}


async def _until(condition: Callable[[], object]) -> None:
    """Poll for about a minute. The caller's counts show if that was not enough."""
    for _ in range(6000):
        if condition():
            return
        await asyncio.sleep(0.01)


@contextlib.asynccontextmanager
async def consumers(store: str, count: int) -> AsyncIterator[Consumers]:
    """Run a cluster of this process and `count` others."""
    async with (
        contextlib.AsyncExitStack() as last,
        Node(cluster=f"bench-{uuid.uuid4().hex[:8]}", discovery=[], hosts=[], store=store) as node,
    ):
        members = Consumers(node, store)
        last.push_async_callback(lambda: asyncio.gather(*map(members.kill, list(members.processes))))
        await asyncio.gather(*(members.add() for _ in range(count)))
        await node.wait_for_members(count + 1, 60)
        yield members

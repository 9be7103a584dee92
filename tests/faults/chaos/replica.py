"""A replica of a service: a node that its environment alone configures, and that calls every key over and over.

It reports on stdout, as JSON lines ``[kind, time, …]``: each ``turn`` that it runs, each ``call`` that it has made, and
each change of its ``state`` and of its ``links``. A line ``block SECONDS``, ``overload SECONDS`` or ``threads SECONDS``
on stdin strains it, and ``request SECONDS NUMBER`` gets a ``response``. After SIGTERM it finishes its calls and leaves,
as a web server does. It ends when stdin does.

Earlier releases run this file too, so it imports only what they have.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import threading
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ringcast import Actor, DurableActor, Node, RingcastError, run

__all__ = ["KEYS", "PLAIN"]

PLAIN = tuple(f"plain {number}" for number in range(8))
KEYS = (*PLAIN, *(f"durable {number}" for number in range(4)))

PAUSE = float(os.environ.get("REPLICA_PAUSE", "0.25"))
"""Seconds between a reply and the replica's next call to that key."""

WATCH_INTERVAL = float(os.environ.get("REPLICA_WATCH_INTERVAL", "0.1"))
"""Seconds between two looks at the node's state."""

FLOOD = 200
"""Concurrent saves in an overload."""

THREADS = int(os.environ.get("REPLICA_THREADS", "40"))
"""How many threads compute in that strain. FastAPI has 40 for its ``def`` routes."""


def say(kind: str, *words: object) -> None:
    os.write(1, json.dumps([kind, time.monotonic(), *words]).encode() + b"\n")


class Plain(Actor, name="replicas.Plain"):
    """Counts in memory."""

    def __init__(self) -> None:
        self._activation = uuid.uuid4().hex[:8]
        self._count = 0

    async def add(self) -> int:
        say("turn", self.context.key, self._activation, self.context.epoch)
        self._count += 1
        return self._count


@dataclass
class Count:
    value: int = 0


class Durable(DurableActor[Count], name="replicas.Durable"):
    """Counts in the store."""

    _activation = ""

    async def add(self) -> int:
        self._activation = self._activation or uuid.uuid4().hex[:8]
        if self.context.key in KEYS:
            say("turn", self.context.key, self._activation, self.context.epoch)
        self.state.value += 1
        return self.state.value


async def call(node: Node, key: str, stop: asyncio.Event) -> None:
    """Call one key until `stop`, with the default timeout and without a retry."""
    ref = node.ref(Plain, key) if key in PLAIN else node.ref(Durable, key)
    while not stop.is_set():
        sent = time.monotonic()
        try:
            say("call", key, sent, await ref.add(), "")
        except RingcastError as error:
            say("call", key, sent, 0, f"{type(error).__name__}: {error}")
        await asyncio.sleep(PAUSE)


async def watch(node: Node) -> None:
    """Report whether the node is ready, its generation, and its numbers of members, takeovers and links."""
    last: tuple[bool, str, int, float] | None = None
    links = 0.0
    while True:
        state, stats = (False, "", 0, 0.0), node.stats()
        if node.ready:
            state = True, node.view.lineage, len(node.view.members), stats.get("membership_takeovers", 0)
        if stats["links_up"] != links:
            links = stats["links_up"]
            say("links", links)
        if state != last:
            say("state", *(last := state))
        await asyncio.sleep(WATCH_INTERVAL)


async def route(node: Node, cpu_seconds: float, number: int) -> None:
    """Handle a request as an ``async def`` route does that computes and then calls an actor."""
    end = time.thread_time() + cpu_seconds
    while time.thread_time() < end:
        pass
    try:
        await node.ref(Plain, f"request {number}").add()
    except RingcastError as error:
        say("response", number, f"{type(error).__name__}: {error}")
    else:
        say("response", number, "")


async def strain(node: Node, how: str, seconds: float) -> None:
    """Block the event loop; or compute in threads; or compute on the loop, in slices of 0.2 s, beside many saves."""
    end = time.monotonic() + seconds

    def compute(begin: threading.Event) -> None:
        begin.wait()
        while time.monotonic() < end:
            pass

    async def save(number: int) -> None:
        while time.monotonic() < end:
            with suppress(RingcastError):
                await node.ref(Durable, f"flood {number}").add()

    if how == "block":
        time.sleep(seconds)  # noqa: ASYNC251  what it is about
    elif how == "threads":
        begin = threading.Event()  # starting a thread takes long once others compute
        for _ in range(THREADS):
            threading.Thread(target=compute, args=(begin,)).start()
        begin.set()
        await asyncio.sleep(seconds)
    else:
        flood = asyncio.gather(*map(save, range(FLOOD)))
        while (now := time.monotonic()) < end:
            while time.monotonic() < now + 0.2:
                pass
            await asyncio.sleep(0)
        await flood
    say("strained")


async def live() -> None:
    loop, stop, node = asyncio.get_running_loop(), asyncio.Event(), Node()

    def read() -> None:
        for line in os.fdopen(os.dup(0)):  # not sys.stdin: the interpreter cannot end while a thread waits in it
            how, seconds, *number = line.split()
            work = route(node, float(seconds), int(number[0])) if number else strain(node, how, float(seconds))
            asyncio.run_coroutine_threadsafe(work, loop)
        os._exit(1)  # the parent has ended

    threading.Thread(target=read, daemon=True).start()
    async with node:
        loop.add_signal_handler(signal.SIGTERM, stop.set)
        say("started")
        watching: asyncio.Task[Any] = asyncio.create_task(watch(node))
        await asyncio.gather(*(call(node, key, stop) for key in KEYS))
        watching.cancel()


if __name__ == "__main__":
    run(live())

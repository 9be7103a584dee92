"""Where the actors of a test run: on the caller's own node, or on another one for sure.

The other node is in the same process, so a test can hold a handler back with an `asyncio.Event` of
its own, and see what a handler saw.
"""

from __future__ import annotations

import asyncio
import itertools
import os
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from ringcast import Node, NodeConfig, Seeds

LOCAL, REMOTE = "local", "remote"
WAIT_LIMIT = 30.0
"""Seconds that a test waits for what must happen. Only a failing test waits that long."""

_clusters = itertools.count(1)


@dataclass(frozen=True, slots=True)
class Place:
    """A calling node and the node that hosts its actors."""

    node: Node
    """The calling node."""
    owner: Node
    """Where the actors run; the same node if the place is local."""

    @property
    def is_remote(self) -> bool:
        return self.node is not self.owner


def new_cluster() -> str:
    """Return a name that no other test, and no other run of the tests, uses."""
    return f"test-{os.getpid()}-{next(_clusters)}"


@asynccontextmanager
async def a_place(where: str, **config: Any) -> AsyncIterator[Place]:
    """Start the node, or the nodes, of a place."""
    cluster = new_cluster()
    config.setdefault("drain_timeout", 0.5)  # a test that has failed may leave handlers behind
    async with Node(cluster=cluster, discovery=[], config=NodeConfig(**config)) as owner:
        if where == LOCAL:
            yield Place(owner, owner)
            return
        seeds = Seeds([owner.address])
        async with Node(
            cluster=cluster, discovery=[seeds], bootstrap="join", hosts=[], config=NodeConfig(**config)
        ) as caller:
            await caller.wait_for_members(2, 30)
            await caller._parts.supervision.names.wait_for_copy()  # or tests would count that request as theirs
            yield Place(caller, owner)


async def eventually(holds: Callable[[], bool], seconds: float = WAIT_LIMIT) -> None:
    """Return when `holds()` is true, looking at every turn of the loop.

    Raises:
        TimeoutError: If it is not within `seconds`.
    """
    async with asyncio.timeout(seconds):
        while not holds():  # noqa: ASYNC110  there is no event for most of what tests wait for
            await asyncio.sleep(0.001)


class Gates:
    """Events by name, shared by a test and the actors that it calls; made new for each test."""

    def __init__(self) -> None:
        self._entered: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        self._open: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)
        self.seen: list[Any] = []
        """The entries that actors have recorded."""

    async def passing(self, name: str) -> None:
        """Signal that a handler has reached the gate, and wait until the test opens it."""
        self._entered[name].set()
        await self._open[name].wait()

    def mark(self, name: str) -> None:
        """Signal that a handler has reached the gate, without waiting."""
        self._entered[name].set()

    async def entered(self, name: str, seconds: float = WAIT_LIMIT) -> None:
        """Wait until a handler is at the gate."""
        async with asyncio.timeout(seconds):
            await self._entered[name].wait()

    def has_entered(self, name: str) -> bool:
        return self._entered[name].is_set()

    def let_go(self, *names: str) -> None:
        """Open gates permanently."""
        for name in names:
            self._open[name].set()

    def clear(self) -> None:
        self._entered.clear()
        self._open.clear()
        self.seen.clear()


gates = Gates()


async def raised(awaitable: Awaitable[Any]) -> BaseException:
    """Return the exception that an awaitable raises."""
    try:
        value = await awaitable
    except BaseException as error:
        return error
    raise AssertionError(f"nothing was raised; it returned {value!r}")

"""Load generators that run in a node process.

`answers` retries: an ask times out after `ATTEMPT` and is repeated after `PAUSE`. `Asks` sends at a fixed rate, without
retrying or waiting for replies.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from collections.abc import Sequence
from typing import Any

from ringcast import CallError, Node, tell, using

from .actors import Collector, Worker

__all__ = ["Asks", "answers"]

ATTEMPT = 0.25
"""Timeout of one attempt, in seconds."""

PAUSE = 0.02
"""Seconds between attempts."""


async def answers(node: Node, keys: Sequence[int], limit: float, show: Collector | None) -> list[list[Any]]:
    """Ask all keys concurrently, and retry until each answers.

    Args:
        node: The calling node.
        keys: The workers' keys.
        limit: Timeout for each key, in seconds.
        show: A collector to which the workers are to send heartbeats, if any.

    Returns:
        The key, reply time, pid and epoch for each key that answered.
    """
    until = time.monotonic() + limit

    async def answer(key: int) -> list[Any] | None:
        last = "it was never asked"
        while time.monotonic() < until:
            ref = using(node.ref(Worker, key), timeout=ATTEMPT)
            try:
                turn = await (ref.work("", 0.0) if show is None else ref.show(show))
            except CallError as error:
                last = repr(error)
                await asyncio.sleep(PAUSE)
            else:
                return [key, time.monotonic(), turn.pid, turn.epoch]
        print(f"key {key} did not answer: {last}", file=sys.stderr, flush=True)
        return None

    return [found for found in await asyncio.gather(*map(answer, keys)) if found is not None]


class Asks:
    """Sends asks and tells at a steady rate.

    Each ask is recorded as a row: key, call, sent, replied, pid, epoch, began, ended, error. The turn's fields are None
    after an error. A tell's call id is recorded in `told`, or in `refused` if sending failed.
    """

    def __init__(
        self, node: Node, keys: Sequence[int], rate: float, turn: float, limit: float, tell_every: int = 0
    ) -> None:
        """Prepare the load without starting it.

        Args:
            node: The calling node.
            keys: The keys to ask, round-robin.
            rate: Asks per second.
            turn: The maximum duration of a turn in seconds. Durations vary.
            limit: Timeout of each ask, in seconds.
            tell_every: Every n-th ask is followed by a tell to the same key; 0 for no tells.
        """
        self._node = node
        self._keys = keys
        self._rate = rate
        self._turn = turn
        self._limit = limit
        self._tell_every = tell_every
        self._rng = random.Random(os.getpid())
        self._count = 0
        self._running: set[asyncio.Task[None]] = set()
        self._stopped = asyncio.Event()
        self._loop: asyncio.Task[None] | None = None
        self.rows: list[list[Any]] = []
        self.told: list[str] = []
        self.refused: list[str] = []

    def begin(self) -> None:
        """Start asking."""
        self._loop = asyncio.create_task(self._run())

    async def end(self) -> None:
        """Stop asking, and wait for the pending replies."""
        assert self._loop is not None, "the load was started"
        self._stopped.set()
        await self._loop
        while self._running:
            await asyncio.wait(self._running)

    async def _run(self) -> None:
        due = time.monotonic()
        while not self._stopped.is_set():
            while due <= time.monotonic():
                due += 1 / self._rate
                self._send()
            await asyncio.sleep(max(0.0, due - time.monotonic()))

    def _send(self) -> None:
        self._count += 1
        key, call = self._keys[self._count % len(self._keys)], f"{os.getpid()}.{self._count}"
        coroutines = [self._ask(key, call)]
        if self._tell_every and self._count % self._tell_every == 0:
            coroutines.append(self._tell(key, f"{call}t"))
        for coroutine in coroutines:
            task = asyncio.create_task(coroutine)
            self._running.add(task)
            task.add_done_callback(self._running.discard)

    async def _ask(self, key: int, call: str) -> None:
        worker = using(self._node.ref(Worker, key), timeout=self._limit)
        sent = time.monotonic()
        try:
            turn = await worker.work(call, self._rng.random() * self._turn)
        except CallError as error:
            what = f"{type(error).__name__}({error.certainty.name}): {error}"
            self.rows.append([key, call, sent, time.monotonic(), None, None, None, None, what])
        else:
            now = time.monotonic()
            self.rows.append([key, call, sent, now, turn.pid, turn.epoch, turn.began, turn.ended, None])

    async def _tell(self, key: int, call: str) -> None:
        try:
            await tell(self._node.ref(Worker, key).work, call, 0.0)
        except CallError:
            self.refused.append(call)
        else:
            self.told.append(call)

"""Streamed replies: items under flow control, from a handler's generator to a reader's iterator.

The reader grants room for `WINDOW` items and more as it takes them (PULL). Each item has the ask's
limit on both sides: a generator that is silent for longer ends the reader with `CallTimeout`; a
reader that is silent for longer ends the stream at the owner.
"""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from time import monotonic
from typing import TYPE_CHECKING

from ringcast.errors import MAYBE_EXECUTED, CallTimeout

from .envelope import Envelope

if TYPE_CHECKING:
    from .cell import Cell

WINDOW = 32
"""Items that may be under way to one reader."""


class StreamDeadline(float):
    """The deadline of a request for a stream; it remembers the limit that each item has."""

    __slots__ = ("limit",)

    limit: float

    def __new__(cls, limit: float) -> StreamDeadline:
        """Begin now, with `limit` seconds for the turn to begin, and again for each item."""
        deadline = super().__new__(cls, monotonic() + limit)
        deadline.limit = limit
        return deadline


class Outflow:
    """The owner's side of one stream: how much room its reader has."""

    __slots__ = ("_room", "_waiter", "cell")

    def __init__(self, cell: Cell) -> None:
        """Begin with the window that every reader has; `cell` is the activation that streams."""
        self.cell = cell
        self._room = WINDOW
        self._waiter: asyncio.Future[None] | None = None

    def pull(self, count: int) -> None:
        """Note that the reader has room for `count` more, of `WINDOW` in all."""
        self._room = min(self._room + count, WINDOW)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def take(self, limit: float) -> bool:
        """Take room for one item; False if the reader has been silent for `limit` seconds."""
        while self._room <= 0:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(limit):
                    await self._waiter
            except TimeoutError:
                return False
            finally:
                self._waiter = None
        self._room -= 1
        return True


async def serve_stream(cell: Cell, envelope: Envelope) -> None:
    """Run a streaming handler and send what it yields."""
    message, args, kwargs, sink, number, deadline, _, _ = envelope
    assert sink is not None
    # Who does not know that the method streams has asked for one answer: it is told, and cancels.
    limit = deadline.limit if isinstance(deadline, StreamDeadline) else max(deadline - monotonic(), 0.0)
    outflow = Outflow(cell)
    flows = cell.host.outflows
    flows[sink, number] = outflow
    try:
        async with aclosing(message.function(cell.actor, *args, **(kwargs or {}))) as items:  # type: ignore[misc]
            async for item in items:
                if not await outflow.take(limit):
                    what = f"{cell.name}.{message.name}: the reader took no item for {limit:.1f} s, so it was ended"
                    sink.fail(number, CallTimeout(what, actor=cell.name, method=message.name, certainty=MAYBE_EXECUTED))
                    return
                sink.item(number, item)
        sink.end(number)
    finally:
        flows.pop((sink, number), None)

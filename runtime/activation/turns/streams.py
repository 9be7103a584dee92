"""The sending side of streamed replies, with flow control.

The reader starts with room for `WINDOW` items and grants more as it consumes them (PULL). The ask's timeout applies to
each item on both sides: a stalled generator fails the reader with `CallTimeout`, and a stalled reader ends the stream
at the owner.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallTimeout

from ....actors.messages import TIMEOUT_MAX
from ..messages.envelope import Envelope

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host

WINDOW = 32
"""Maximum number of items in flight to one reader."""

QUIET = 2.0
"""Seconds without an item after which feeds no longer hold an actor that is to move."""


class StreamWindow:
    """The sender's flow control window for one stream."""

    __slots__ = ("_room", "_waiter", "cell", "has_gap", "has_timed_out", "items", "limit")

    def __init__(self, cell: Cell, limit: float) -> None:
        """Start with a full window. `cell` is the streaming activation, and `limit` the seconds for each item."""
        self.cell = cell
        self.limit = limit
        self.items = 0
        self.has_timed_out = False
        self.has_gap = False
        """Whether an item was dropped, so that the reader must get an error and no further items."""
        self._room = WINDOW
        self._waiter: asyncio.Future[None] | None = None

    def pull(self, count: int) -> None:
        """Add room for `count` items, up to `WINDOW`."""
        self._room = min(self._room + count, WINDOW)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def take(self) -> bool:
        """Wait for room for one item; return False if the reader grants none within `limit` seconds."""
        while self._room <= 0:
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(self.limit):
                    await self._waiter
            except TimeoutError:
                self.has_timed_out = True
                return False
            finally:
                self._waiter = None
        self._room -= 1
        self.items += 1
        return True


def end_quiet_feeds(cell: Cell, items: int | None = None) -> None:
    """Let a retiring activation end once only quiet feeds hold it: it answers nobody, and they may never end.

    A feed is a stream that may be quiet for ever. The streams of an actor that keeps running get no time at all.
    """
    calls = [envelope for envelope, *_ in cell.side_turns]
    if not calls or not cell.is_registered or not cell.life.is_graceful:
        return
    flows = [cell.host.outflows.get(call.sink, {}).get(call.number) for call in calls if call.sink is not None]
    sent = sum(flow.items for flow in flows if flow is not None)
    are_feeds = all(map(_is_feed, calls))
    if cell.task is None and (cell.is_always_on or (are_feeds and sent == items)):
        cell.start()
    else:
        cell.host.loop.call_later(QUIET, end_quiet_feeds, cell, sent, context=Context())


def warn_of_feeds(host: Host) -> None:
    """Say that feeds hold a leaving node, if they do: whatever has stopped the process may not wait that long."""
    cells = {flow.cell: None for flows in host.outflows.values() for flow in flows.values()}
    if held := [cell.name for cell in cells if any(_is_feed(envelope) for envelope, *_ in cell.side_turns)]:
        what = "streams without a time limit hold the leaving node, for up to drain_timeout"
        advice = "allow the process that long to stop, or lower drain_timeout"
        host.log.warning(what, actors=len(held), actor=held[0], advice=advice)


def _is_feed(call: Envelope) -> bool:
    return call.message.streams and (call.message.options.timeout or 0) >= TIMEOUT_MAX


async def stream_turn(cell: Cell, envelope: Envelope, run: Callable[[Envelope], Awaitable[Any]]) -> None:
    """Run the turn of a stream, and only then end the stream: middleware or a save may fail after the last item."""
    sink, number = envelope.sink, envelope.number
    assert sink is not None, "a stream is never told"
    # A caller unaware that the method streams sends a plain deadline. It gets an error and cancels the call.
    limit = max(envelope.deadline - monotonic(), 0.0) if envelope.item_limit is None else envelope.item_limit
    envelope.deadline = math.inf  # a stream outlives the deadline of its request, so its calls must not inherit that
    flows = cell.host.outflows
    outflow = flows.setdefault(sink, {})[number] = StreamWindow(cell, limit)
    cell.host.on_stream(sink, number, limit)
    try:
        await run(envelope)
        if outflow.has_gap:
            sink.fail(number, cell.host.lost(cell, envelope, "lost items while its reader's node was not connected"))
        elif not outflow.has_timed_out:
            sink.end(number)
    finally:
        if sink in flows:
            flows[sink].pop(number, None)
            if not flows[sink]:
                del flows[sink]


async def serve_stream(cell: Cell, envelope: Envelope, items: AsyncGenerator[object, None]) -> None:
    """Run the generator of a streaming handler within its `stream_turn`, and send what it yields."""
    method, sink, number = envelope.message.name, envelope.sink, envelope.number
    assert sink is not None, "a stream is never told"
    outflow = cell.host.outflows[sink][number]
    async with aclosing(items):
        async for item in items:
            if not await outflow.take():
                what = f"{cell.name}.{method}: the reader took no item for {outflow.limit:.1f} s, so it was ended"
                sink.fail(number, CallTimeout(what, actor=cell.name, method=method, certainty=MAYBE_EXECUTED))
                return
            if outflow.has_gap:
                return
            sink.item(number, item)

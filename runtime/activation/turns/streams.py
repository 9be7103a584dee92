"""The sending side of streamed replies, with flow control.

The reader starts with room for `WINDOW` items, and grants more as it consumes them (a PULL frame). The ask's timeout
applies to each item on both sides: a stalled generator fails the reader with `CallTimeout`, and a stalled reader ends
the stream here.

A *feed* is a stream whose handler has no real time limit, so that it may be quiet for ever. Other streams are allowed
to finish before their actor moves, but a quiet feed is not.
"""

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, CallTimeout

from ....actors.messages import TIMEOUT_MAX
from ..messages.envelope import Envelope

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host

WINDOW = 32
"""Maximum number of items in flight to one reader."""

QUIET = 2.0
"""Seconds without an item after which feeds no longer delay an actor that is to move."""


class StreamWindow:
    """The sender's flow control window for one stream.

    Attributes:
        cell: The activation that streams.
        limit: Seconds that the reader may take to make room for an item.
        items: The number of items that have taken room so far.
        has_timed_out: Whether the reader has made no room in time.
        has_gap: Whether an item was dropped, so that the reader must get an error and no further items.
    """

    __slots__ = ("_room", "_waiter", "cell", "has_gap", "has_timed_out", "items", "limit")

    def __init__(self, cell: Cell, limit: float) -> None:
        self.cell = cell
        self.limit = limit
        self.items = 0
        self.has_timed_out = False
        self.has_gap = False
        self._room = WINDOW
        self._waiter: asyncio.Future[None] | None = None

    def pull(self, count: int) -> None:
        """Add room for `count` items, up to `WINDOW`, and wake the sender."""
        self._room = min(self._room + count, WINDOW)
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def take(self) -> bool:
        """Wait for room for one item, and take it. Return False if the reader grants none within `limit` seconds."""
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


async def stream_turn(cell: Cell, envelope: Envelope, run: Callable[[Envelope], Awaitable[Any]]) -> None:
    """Open a stream's window, `run` its whole turn, and only then end the stream.

    The end cannot be sent with the last item, because middleware or a save may still fail after that.
    """
    reply_to = envelope.reply_to
    number = envelope.number
    if reply_to is None:  # A sender that lacks the actor's class cannot know that the handler streams.
        why = f"{envelope.message.name} streams its reply, and tell cannot receive one: iterate over it"
        cell.host.dead_letter(cell, envelope, why)
        return
    limit = envelope.item_limit
    if limit is None:
        # A caller unaware that the method streams sends a plain deadline. It gets an error and cancels the call.
        limit = max(envelope.deadline - monotonic(), 0.0)
    envelope.deadline = math.inf  # a stream outlives the deadline of its request, so its calls must not inherit that

    host = cell.host
    windows = host.outflows
    window = StreamWindow(cell, limit)
    windows.setdefault(reply_to, {})[number] = window
    host.on_stream(reply_to, number, limit)
    try:
        await run(envelope)
        if window.has_gap:
            why = "lost items while its reader's node was not connected"
            reply_to.fail(number, host.aborted_error(cell, envelope, why))
        elif not window.has_timed_out:  # otherwise `serve_stream` has sent an error
            reply_to.end(number)
    finally:
        if reply_to in windows:
            windows[reply_to].pop(number, None)
            if not windows[reply_to]:
                del windows[reply_to]


async def serve_stream(cell: Cell, envelope: Envelope, items: AsyncGenerator[object]) -> None:
    """Send what a streaming handler yields, as fast as the reader makes room. It runs within `stream_turn`."""
    reply_to = envelope.reply_to
    number = envelope.number
    assert reply_to is not None, "a stream is never told"
    window = cell.host.outflows[reply_to][number]
    async with aclosing(items):
        async for item in items:
            if not await window.take():
                method = envelope.message.name
                what = (
                    f"{cell.name}.{method}: the reader took no item for {window.limit:.1f} s, "
                    "so the stream was closed; read faster, or raise the timeout with using(ref, timeout=…)"
                )
                reply_to.fail(number, CallTimeout(what, actor=cell.name, method=method, certainty=MAYBE_EXECUTED))
                return
            if window.has_gap:
                return
            reply_to.item(number, item)


def is_feed(call: Envelope) -> bool:
    """Return whether a call is a stream that may be quiet for ever."""
    # `TIMEOUT_MAX` is the longest timeout that there is, and stands for none.
    return call.message.streams and (call.message.options.timeout or 0) >= TIMEOUT_MAX


def end_quiet_feeds(cell: Cell, items_before: int | None = None) -> None:
    """Poll an activation that waits for its side turns before it moves, and end it once only quiet feeds are left.

    While it waits it answers nobody, and feeds may never end. The streams of an actor that has called
    `Context.keep_running` get no time at all.

    Args:
        cell: The activation.
        items_before: The number of items that its streams had sent at the last poll, `QUIET` seconds ago.
    """
    calls = [side_turn.envelope for side_turn in cell.side_turns]
    if not calls or not cell.is_registered or not cell.life.is_graceful:
        return
    host = cell.host
    windows = [host.stream_window(call.reply_to, call.number) for call in calls if call.reply_to is not None]
    items_sent = sum(window.items for window in windows if window is not None)
    are_quiet_feeds = all(map(is_feed, calls)) and items_sent == items_before
    if cell.task is None and (cell.keeps_running or are_quiet_feeds):
        cell.start()  # the cell's task ends the activation, which cancels the streams
    else:
        host.loop.call_later(QUIET, end_quiet_feeds, cell, items_sent, context=Context())


def warn_of_feeds(host: Host) -> None:
    """Log that feeds delay a leaving node, if they do: whatever has stopped the process may not wait that long."""
    streaming = {window.cell: None for windows in host.outflows.values() for window in windows.values()}
    names = [cell.name for cell in streaming if any(is_feed(side_turn.envelope) for side_turn in cell.side_turns)]
    if names:
        host.log.warning(
            "streams without a time limit hold the leaving node, for up to drain_timeout",
            actors=len(names),
            actor=names[0],
            advice="allow the process that long to stop, or lower drain_timeout",
        )

"""Sends a streamed reply as server-sent events."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from starlette.types import Receive, Send

from ringcast._timing.cancellation import wait_for_cancelled

from .problems import Problem

RECHECK = 1.0
"""Seconds between two checks that a waiting user is still authorized."""
KEEP_ALIVE = 15.0
"""Seconds between the comments that keep proxies from closing a quiet stream."""
CLEAN_UP = 5.0
"""Seconds for an authorization check to end, once its stream has ended."""

_HEADERS = [(b"content-type", b"text/event-stream"), (b"cache-control", b"no-store"), (b"x-accel-buffering", b"no")]


class StreamItems(Protocol):
    """A streamed reply, or the events of a run."""

    async def __anext__(self) -> Any:
        """Return the next item."""

    async def aclose(self) -> None:
        """End the stream."""


async def send_events(
    items: StreamItems,
    receive: Receive,
    send: Send,
    *,
    encode: Callable[[Any], bytes],
    recheck: Callable[[], Awaitable[None]],
    explain: Callable[[Exception], Problem],
) -> None:
    """Send one event per item, then ``end`` or ``error``. Close `items` when the reader leaves or `recheck` raises.

    `encode` gives an event's lines. An item is taken only after the server has accepted the previous one, so a slow
    reader slows its own stream.
    """
    writing = asyncio.Lock()

    async def write(data: bytes, *, is_last: bool = False) -> None:
        async with writing:
            with contextlib.suppress(OSError):  # the reader has left, which `until_disconnected` notices
                await send({"type": "http.response.body", "body": data + b"\n\n", "more_body": not is_last})

    async def forward() -> None:
        with contextlib.suppress(StopAsyncIteration):
            while True:
                await write(encode(await items.__anext__()))

    async def until_disconnected() -> None:
        while (await receive())["type"] != "http.disconnect":
            pass

    tasks: list[asyncio.Task[None]] = []
    try:
        await send({"type": "http.response.start", "status": 200, "headers": list(_HEADERS)})
        jobs = until_disconnected(), forward(), _every(RECHECK, recheck), _every(KEEP_ALIVE, lambda: write(b":"))
        tasks = [asyncio.create_task(job) for job in jobs]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await items.aclose()
        outcomes = await wait_for_cancelled(tasks, CLEAN_UP)
    if tasks[0] not in done:
        error = next((outcome for outcome in outcomes if isinstance(outcome, Exception)), None)
        last = b"end\ndata: null" if error is None else b"error\ndata: " + explain(error).body()
        await write(b"event: " + last, is_last=True)


async def _every(seconds: float, action: Callable[[], Awaitable[None]]) -> None:
    while True:
        await asyncio.sleep(seconds)
        await action()

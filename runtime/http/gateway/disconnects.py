"""Stops waiting for a run when the HTTP client has gone, so that the run's failure is kept for an operator."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any

from starlette.requests import ClientDisconnect
from starlette.types import Receive

from ...links.calls import OutstandingCall
from ...routing.router import Router

GRACE = 1.0
"""Seconds in which the call goes on in any case. A client that hangs up at once still means to start the run."""


async def until_disconnected(call: Awaitable[Any], receive: Receive) -> Any:
    """Await a call whose request has been read. Cancel it, and raise `ClientDisconnect`, if the client leaves."""
    block = asyncio.timeout(None)

    async def watch() -> None:
        await asyncio.sleep(GRACE)
        for _ in range(2):  # an empty body may not have been read
            if (await receive())["type"] == "http.disconnect":
                block.reschedule(0)
                return

    try:
        async with block:
            watcher = asyncio.ensure_future(watch())
            try:
                return await call
            finally:
                watcher.cancel()
    except TimeoutError:
        if block.expired():
            raise ClientDisconnect from None
        raise


def abandon_once_sent(router: Router, call: OutstandingCall) -> None:
    """Stop waiting for the reply to a call. One that has not left this process yet is sent first, or times out."""
    if call.done():
        if not call.cancelled():
            call.exception()  # Nobody is left to read it, and asyncio would log that.
    elif call.is_waiting:
        router.loop.call_later(GRACE, abandon_once_sent, router, call)
    else:
        router.abandon(call.number)

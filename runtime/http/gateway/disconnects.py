"""Stops waiting for a run when the HTTP client has gone, so that the run's failure is kept for an operator."""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable
from typing import Any

from starlette.requests import ClientDisconnect
from starlette.types import Receive

from ringcast.errors import NOT_SENT, CallError, CallTimeout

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


def replace_by_tell(router: Router, call: OutstandingCall, tell: Callable[[], Awaitable[object]]) -> None:
    """Stop waiting for a client's ask of a workflow, and call `tell` if its run has not begun.

    The ask is made to time out at once, because only a timeout says whether it was still queued. Any other failure
    becomes a dead letter of the client, since nobody is left to hear of it.
    """
    request_context = contextvars.copy_context()  # It has the variables that the client carries.

    async def finish() -> None:
        try:
            if await _withdraw(call):
                await request_context.run(lambda: asyncio.ensure_future(tell()))
        except Exception as error:
            router.host.dead.record(call.message, call.route.key, f"{type(error).__name__}: {error}")

    if router.stopped is None:
        router.host.background(finish())
    else:
        abandon_once_sent(router, call)


async def _withdraw(call: OutstandingCall) -> bool:
    """End a client's ask of a workflow. Return True if it has started no run, and False if it has.

    Raises:
        Exception: The ask's error, if the run has failed or it is unknown whether there is one.
    """
    while call.is_waiting and not call.done():  # It has not left this process yet.
        await asyncio.wait([call], timeout=GRACE)
    if not call.done() and call.link is not None and call.link.is_up:
        call.link.send_cancel(call.message, call.number, call.route.key, True)
    try:
        await call
    except CallError as error:
        # The error may also be that of a call which the workflow has made.
        is_own = (error.actor, error.method) == (call.route.name, call.message.name)
        if is_own and error.certainty is NOT_SENT:
            return True
        is_running = is_own and isinstance(error, CallTimeout) and error.was_running
        if not is_running:
            raise
    return False

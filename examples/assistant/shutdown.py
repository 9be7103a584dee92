"""Ends the open event streams at Ctrl-C. uvicorn waits for all responses, and an approval may take days."""

import asyncio
import signal
from types import FrameType
from typing import Any

from fastapi.responses import StreamingResponse

_limits: set[asyncio.Timeout] = set()


class EventStream(StreamingResponse):
    """Server-sent events that end when the server stops. The browser then connects again, to another worker."""

    media_type = "text/event-stream"

    async def stream_response(self, send: Any) -> None:
        limit = asyncio.timeout(None)
        try:
            async with limit:
                _limits.add(limit)
                await super().stream_response(send)
        except TimeoutError:
            await send({"type": "http.response.body"})
        finally:
            _limits.discard(limit)


def _end_streams() -> None:
    while _limits:
        _limits.pop().reschedule(0)


def end_streams_at(number: signal.Signals) -> None:
    """Add that to the server's handler of a signal. ASGI has no message that says that a server is stopping."""
    loop = asyncio.get_running_loop()
    of_server = signal.getsignal(number)
    if not callable(of_server):
        return

    def on_signal(number: int, frame: FrameType | None) -> None:
        loop.call_soon_threadsafe(_end_streams)
        of_server(number, frame)

    signal.signal(number, on_signal)

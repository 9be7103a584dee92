"""Notices that the web server around a mounted app is stopping.

ASGI has no message for that, and uvicorn waits for open responses before it ends the lifespan. So an endless stream
would keep the node from leaving. Other servers end open responses after a time limit of their own.
"""

from __future__ import annotations

import signal
from collections.abc import Callable

from starlette.types import Receive


def watch_server(receive: Receive) -> Callable[[], bool]:
    """Return a function that tells whether the server that passed `receive` has begun to stop."""
    request = getattr(receive, "__self__", None)  # uvicorn's own, unless middleware has wrapped it
    was_kept_alive = getattr(request, "keep_alive", None) is True

    def is_stopping() -> bool:
        server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
        is_told_to_close = was_kept_alive and getattr(request, "keep_alive", None) is False
        return is_told_to_close or getattr(server, "should_exit", None) is True

    return is_stopping

"""Runs the gateway as a server of its own, on the event loop of its node or client."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Generator

import uvicorn
from starlette.responses import PlainTextResponse
from starlette.types import Receive, Scope, Send

from .app import GatewayApp

GRACE = 30
"""Seconds for which requests in progress may delay a stop."""


class GatewayServer(uvicorn.Server):
    """Serves a gateway, with ``/livez`` and ``/readyz`` for a load balancer."""

    def __init__(self, gateway: GatewayApp, is_ready: Callable[[], bool]) -> None:
        """Prepare the server; `serve` runs it."""
        self._gateway, self._is_ready = gateway, is_ready
        config = uvicorn.Config(
            self._route, interface="asgi3", lifespan="off", ws="none", log_config=None, timeout_graceful_shutdown=GRACE
        )
        super().__init__(config)

    def stop(self) -> None:
        """Stop accepting requests, end the event streams, and let calls in progress finish."""
        self.should_exit = self._gateway.is_closing = True

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None, None, None]:
        """Leave signals to the caller. Uvicorn would raise them again before the node has left its cluster."""
        yield

    async def _route(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] not in ("/livez", "/readyz"):
            await self._gateway(scope, receive, send)
        elif scope["path"] == "/livez" or (self._is_ready() and not self.should_exit):
            await PlainTextResponse("ok\n")(scope, receive, send)
        else:
            await PlainTextResponse("not ready\n", 503)(scope, receive, send)

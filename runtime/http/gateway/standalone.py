"""Runs the gateway as a server of its own, on the event loop of its node or client."""

import contextlib
from collections.abc import Awaitable, Callable, Generator

import uvicorn
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from ..access import DashboardAccess
from ..mounts import own_path
from .app import GatewayApp

GRACE = 30
"""Seconds for which requests in progress may delay a stop."""

NO_METRICS = "/metrics is for direct requests on the loopback or, with --http-token FILE, for that bearer token.\n"

Scrape = Callable[[str], Awaitable[tuple[bytes, str]]]
"""Takes an ``Accept`` header, and returns the metrics with their content type."""


class GatewayServer(uvicorn.Server):
    """Serves a gateway, with ``/livez`` and ``/readyz`` for a load balancer, and ``/metrics``."""

    def __init__(
        self, gateway: GatewayApp, scrape: Scrape | None = None, token: str | None = None, root_path: str = ""
    ) -> None:
        """Prepare the server; `serve` runs it. `token` guards the metrics, and `root_path` is a proxy's prefix."""
        self._gateway = gateway
        self._scrape = scrape
        self._root_path = root_path.rstrip("/")
        self._access = DashboardAccess(token, is_public=False, node=gateway.backend.name)
        config = uvicorn.Config(
            self._route, interface="asgi3", lifespan="off", ws="none", log_config=None, timeout_graceful_shutdown=GRACE
        )
        super().__init__(config)

    def stop(self) -> None:
        """Stop accepting requests, end the event streams, and let calls in progress finish."""
        self.should_exit = self._gateway.is_closing = True

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        """Leave signals to the caller. Uvicorn would raise them again before the node has left its cluster."""
        yield

    async def _route(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope["root_path"] = self._root_path
        path = own_path(scope)
        if path == "/livez" or (path == "/readyz" and self._gateway.is_ready):
            await PlainTextResponse("ok\n")(scope, receive, send)
        elif path == "/readyz":
            await PlainTextResponse("not ready\n", 503)(scope, receive, send)
        elif path == "/metrics" and self._scrape is not None:
            await (await self._metrics(Request(scope), self._scrape))(scope, receive, send)
        else:
            await self._gateway(scope, receive, send)

    async def _metrics(self, request: Request, scrape: Scrape) -> Response:
        """Answer a scrape. Unlike a node's HTTP port, this one is often public."""
        if (refusal := self._access.refusal(request)) is not None:
            return PlainTextResponse(NO_METRICS, refusal.status_code, {"WWW-Authenticate": "Bearer"})
        body, content_type = await scrape(request.headers.get("accept", ""))
        return Response(body, headers={"Content-Type": content_type})

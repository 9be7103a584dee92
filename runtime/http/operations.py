"""The ASGI app with a node's probes, metrics and dashboard."""

import math
from collections.abc import Callable

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from .access import DashboardAccess
from .bridge import LoopBridge
from .dashboard import dashboard_routes
from .mounts import own_path
from .scraper import Scraper
from .vitals import Vitals

MOUNTED_STREAM = 10.0
"""Seconds after which a mounted app ends an event stream, because an open one delays its server's shutdown."""


def operations_app(
    vitals: Callable[[], Vitals],
    access: DashboardAccess,
    *,
    port_identity: str | None = None,
    stream_seconds: float = math.inf,
) -> Starlette:
    """Return the app for the node that `vitals` describes. See `Scraper` and `dashboard_routes`."""
    scraper = Scraper(vitals, port_identity)

    async def livez(request: Request) -> Response:
        return PlainTextResponse("ok\n") if vitals().is_alive else PlainTextResponse("given up\n", 503)

    async def readyz(request: Request) -> Response:
        if not (reasons := vitals().not_ready):
            return PlainTextResponse("ok\n")
        lines = reasons if "verbose" in request.query_params else ["not ready"]
        return PlainTextResponse("".join(f"{line}\n" for line in lines), 503)

    async def metrics(request: Request) -> Response:
        nonlocal scraper
        if scraper.reports is not vitals().reports:  # the node was started again
            scraper = Scraper(vitals, port_identity)
        body, content_type = await scraper.scrape(request.headers.get("accept", ""))
        return Response(body, headers={"Content-Type": content_type})

    dashboard = dashboard_routes(
        LoopBridge(vitals), access, lambda: vitals().reports.options_to_reach(), stream_seconds
    )
    routes = [Route("/livez", livez), Route("/readyz", readyz), Route("/metrics", metrics), *dashboard]
    return Starlette(routes=routes, middleware=[Middleware(_with_whole_path)])


def _with_whole_path(app: ASGIApp, /) -> ASGIApp:
    """Put back the prefix that a proxy has stripped from the path; see `own_path`."""

    async def serve(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            scope = {**scope, "path": scope.get("root_path", "").rstrip("/") + own_path(scope)}
        await app(scope, receive, send)

    return serve

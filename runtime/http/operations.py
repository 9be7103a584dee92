"""The ASGI app with a node's probes."""

from __future__ import annotations

from collections.abc import Callable

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from .vitals import Vitals


def operations_app(vitals: Callable[[], Vitals]) -> Starlette:
    """Return the app for the node that `vitals` describes."""

    async def livez(request: Request) -> Response:
        return PlainTextResponse("ok\n") if vitals().is_alive else PlainTextResponse("given up\n", 503)

    async def readyz(request: Request) -> Response:
        if not (reasons := vitals().not_ready):
            return PlainTextResponse("ok\n")
        lines = reasons if "verbose" in request.query_params else ["not ready"]
        return PlainTextResponse("".join(f"{line}\n" for line in lines), 503)

    return Starlette(routes=[Route("/livez", livez), Route("/readyz", readyz)])

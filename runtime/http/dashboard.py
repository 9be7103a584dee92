"""The dashboard's routes: the page, and the JSON documents that it shows.

Programs may use these routes. If the cluster does not answer, the status is 503, or the event is named `unavailable`.

* `GET api/overview`: The document of `ringcast top --json`. Rates need two requests. `blocked` is present during a
  stall. `command_options` is what the page adds to each command.
* `GET api/actor?name=Cart+c-7`: The document of `ringcast why --json`. 400 for a malformed name, 404 for an unknown
  class.
* `GET api/events`: An overview every 2 seconds, as server-sent events. A mounted app ends the stream after 10 seconds.
"""

import asyncio
import base64
import contextlib
import functools
import hashlib
import json
import math
import re
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from pathlib import Path
from typing import Protocol

from starlette.requests import Request
from starlette.responses import HTMLResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from ringcast._timing.clock import monotonic

from ..reports.errors import NoAnswerError, RefusedError
from .access import DashboardAccess

EVERY = 2.0
"""Seconds between the overviews of an event stream."""

_HEADERS = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}

Endpoint = Callable[[Request], Awaitable[Response]]


# These patterns need to understand only the page's own files. They match literals in order to leave them unchanged.
# A test checks that the script has no literal of another form.
_NEEDLESS = {
    "html": re.compile(
        r"""
        \n(?=</?(?:section|div|p|h2|form|main|meta|head|body)\b)
        | </p>(?=\n</?(?:section|div|p|ul|form)\b)    # these tags end a paragraph
        | (?<==)"(?P<literal>[\w-]+)"                 # a value of one word needs no quotes
        """,
        re.VERBOSE,
    ),
    "css": re.compile(
        r"""(?P<literal>"[^"]*") | /\*.*?\*/ | ;\s*(?=}) | (?<=[{};:,>])\s+ | \s+(?=[{}>])""", re.VERBOSE
    ),
    "js": re.compile(
        r"""
        (?P<literal>
            "[^"\n]*"
            | `[^`]*`                                 # a template, which must not have another one inside it
            | (?<=[=(?:>])[ ]?/(?![/*])[^/\n]+/       # a regular expression
        )
        | [ ]?//.* | /\*.*?\*/
        | (?<=[,;:={}()\[\]?&|<>*])[ ] | [ ](?=[:={}()\[?&|<>*!"`])
        | (?<!\w)\n | \n(?!\w) | [,;]\s*(?=})      # so each statement needs its semicolon
        | ,\s*(?=\]) | \b(?P<const>const)\b
        | [ ](?=[+-][ ]) | (?<=[ ][+-])[ ](?![+-])
        """,
        re.VERBOSE,
    ),
}


class DocumentSource(Protocol):
    """Where the documents come from: a `ClusterObserver`, or a node's `LoopBridge`."""

    async def overview(self) -> Mapping[str, object]: ...

    async def why(self, name: str) -> Mapping[str, object]: ...

    async def runs(self, query: Mapping[str, str]) -> Mapping[str, object]: ...


class _EventStream(StreamingResponse):
    """Ends when its reader goes away.

    The base class misses that on servers whose `send` never raises. It also imports anyio's backend on first use, which
    is slow while a handler competes for the GIL.
    """

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with asyncio.TaskGroup() as tasks:
            both = [tasks.create_task(self._send(send)), tasks.create_task(self.listen_for_disconnect(receive))]
            await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
            for task in both:
                task.cancel()

    async def _send(self, send: Send) -> None:
        with contextlib.suppress(OSError):
            await self.stream_response(send)


def dashboard_routes(
    source: DocumentSource,
    access: DashboardAccess,
    command_options: Callable[[], list[str]],
    stream_seconds: float = math.inf,
) -> list[Route]:
    """Return the routes.

    `command_options` returns those with which a command reaches the cluster. An event stream ends after
    `stream_seconds`, and the browser then opens another.
    """

    async def current_overview() -> Mapping[str, object]:
        return {**await source.overview(), "command_options": shlex.join(command_options())}

    async def index(request: Request) -> Response:
        refusal = access.refusal(request)
        if refusal is not None and refusal.status_code != 401:
            return refusal
        response = page(200 if refusal is None else 401)
        response.headers.update(_HEADERS if refusal is None else {**_HEADERS, "WWW-Authenticate": "Bearer"})
        return response

    async def overview(request: Request) -> Response:
        return Response(*await _document(current_overview()), media_type="application/json")

    async def actor(request: Request) -> Response:
        name = request.query_params.get("name", "")
        return Response(*await _document(source.why(name)), media_type="application/json")

    async def runs(request: Request) -> Response:
        return Response(*await _document(source.runs(dict(request.query_params))), media_type="application/json")

    async def events(request: Request) -> Response:
        unbuffered = {"X-Accel-Buffering": "no"}  # for nginx
        return _EventStream(
            _events(current_overview, stream_seconds), headers=unbuffered, media_type="text/event-stream"
        )

    return [
        Route("/", index),
        Route("/session", _guarded(access.sign_in, access), methods=["POST"]),
        Route("/api/overview", _guarded(overview, access)),
        Route("/api/actor", _guarded(actor, access)),
        Route("/api/runs", _guarded(runs, access)),
        Route("/api/events", _guarded(events, access)),
    ]


def _guarded(endpoint: Endpoint, access: DashboardAccess) -> Endpoint:
    async def guarded(request: Request) -> Response:
        response = access.refusal(request)
        if response is None:
            access.admit(request)
            response = await endpoint(request)
        response.headers.update(_HEADERS)
        return response

    return guarded


async def _document(answer: Awaitable[Mapping[str, object]]) -> tuple[str, int]:
    """Return the answer or its error as JSON, with the HTTP status."""
    try:
        return json.dumps(await answer, separators=(",", ":"), default=str), 200
    except (ValueError, NoAnswerError) as error:
        status = 400 if isinstance(error, ValueError) else 404 if isinstance(error, RefusedError) else 503
        return json.dumps({"error": str(error)}), status


async def _events(overview: Callable[[], Awaitable[Mapping[str, object]]], seconds: float) -> AsyncIterator[str]:
    end = monotonic() + seconds
    while (began := monotonic()) < end:
        text, status = await _document(overview())
        yield f"data: {text}\n\n" if status == 200 else f"event: unavailable\ndata: {text}\n\n"
        await asyncio.sleep(began + EVERY - monotonic())


def page(status: int = 200) -> HTMLResponse:
    """Join the markup, style and script into one page that may load nothing else.

    The page holds no data, and asks for the token if its requests are refused.
    """
    html, policy = _assembled()
    return HTMLResponse(html, status, {"Content-Security-Policy": policy, "Referrer-Policy": "no-referrer"})


@functools.cache
def _assembled() -> tuple[str, str]:
    html = _source("html")
    policy = ["default-src 'none'", "connect-src 'self'", "img-src data:"]
    policy += ["base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'"]
    for tag, text in (("style", _source("css")), ("script", _source("js"))):
        html = html.replace(f"<{tag}></{tag}>", f"<{tag}>{text}</{tag}>")
        policy.append(f"{tag}-src 'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'")
    return html, "; ".join(policy)


def _source(suffix: str) -> str:
    """Return a file without the comments, spaces and quotes that a browser does not need."""
    lines = Path(__file__).with_name(f"page.{suffix}").read_text("utf-8").splitlines(keepends=True)
    text = "".join(line.lstrip(" ") for line in lines)
    return _NEEDLESS[suffix].sub(_shortened, text)


def _shortened(match: re.Match[str]) -> str:
    return "let" if match.lastgroup == "const" else match["literal"] or ""

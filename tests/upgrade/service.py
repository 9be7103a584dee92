"""The application in each pod: durable counters behind HTTP. Runs on the release and on this checkout.

``python -m tests.upgrade.service JOURNAL RATE`` also calls the counters `RATE` times a second as a member.
"""

import asyncio
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

import ringcast
from ringcast import DurableActor, Node
from tests.upgrade.load import APP_PORT, calling


class Counter(DurableActor[int], name="upgrade.Counter"):
    async def add(self) -> int:
        self.state += 1
        return self.state


def application(node: Node, journal: Path, rate: float) -> Starlette:
    async def increment(key: int) -> int:
        return await node.ref(Counter, key).add()

    @asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        async with node, calling(increment, rate, journal):
            yield

    async def add(request: Request) -> Response:
        return PlainTextResponse(str(await increment(request.path_params["key"])))

    async def ready(_: Request) -> Response:
        return PlainTextResponse(ringcast.__file__, 200 if node.ready else 503)

    async def block(request: Request) -> Response:
        asyncio.get_running_loop().call_later(0.1, time.sleep, request.path_params["seconds"])
        return Response()

    async def store_item(_: Request) -> Response:
        await node.dict("upgrade", str).set("release", "next")
        return Response()

    async def incarnation(_: Request) -> Response:
        return PlainTextResponse(str(next(member.incarnation for member in node.members if member.id == node.id)))

    routes = {
        "/incarnation": incarnation,
        "/add/{key:int}": add,
        "/ready": ready,
        "/block/{seconds:float}": block,
        "/item": store_item,
    }
    return Starlette(routes=[Route(path, endpoint) for path, endpoint in routes.items()], lifespan=lifespan)


if __name__ == "__main__":
    app = application(Node(), Path(sys.argv[1]), float(sys.argv[2]))
    uvicorn.run(app, host="0.0.0.0", port=APP_PORT, log_level="warning", ws="none")

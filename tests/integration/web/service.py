"""A web service whose every worker runs a node and keeps calling actors."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from starlette.applications import Starlette
from starlette.routing import Mount

from ringcast import Actor, CallError, Node
from ringcast.http import operations

node = Node()


class Visit(Actor, idle_after=0.2):
    async def count(self) -> None:
        pass


async def visit() -> None:
    for key in range(5000):
        with suppress(CallError):
            await node.ref(Visit, key).count()
        await asyncio.sleep(0.03)


@asynccontextmanager
async def lifespan(app: Starlette) -> AsyncIterator[None]:
    async with node:
        visiting = asyncio.create_task(visit())
        yield
        visiting.cancel()


app = Starlette(routes=[Mount("/ops", operations(node))], lifespan=lifespan)

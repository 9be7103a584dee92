"""The routes. A page is read from an index in the store, so looking at devices activates none of them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import aiomqtt
from fastapi import FastAPI, HTTPException, Query
from fastapi.responses import FileResponse

from ringcast import Node, tell

from .devices import NAME_MAX, Bridge, Device, Twin, open_client

PAGE = 50

node = Node(provide={aiomqtt.Client: open_client})


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with node.lifespan(app):
        await tell(node.ref(Bridge, "main").start)  # an ask would wait while the bridge is failing
        yield


app = FastAPI(lifespan=lifespan)


@dataclass
class Listing:
    devices: list[Twin]
    total: int
    next: str | None


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.get("/devices")
async def devices(
    customer: Annotated[str, Query(max_length=NAME_MAX)] = "", online: bool | None = None, after: str | None = None
) -> Listing:
    status = () if online is None else (online,)
    index: Any = Device.by_customer if customer else Device.by_status
    prefix = (customer, *status) if customer else status
    try:
        found = [each async for each in node.find(index, prefix, after=after, limit=PAGE + 1)]
    except ValueError as error:  # a cursor that is not from this index
        raise HTTPException(400, str(error)) from error
    cursor = found[PAGE - 1].cursor if len(found) > PAGE else None
    return Listing([each.state for each in found[:PAGE]], await node.count(index, prefix), cursor)

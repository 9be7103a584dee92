"""The routes. Any worker serves any chat, wherever its actor runs."""

import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Header
from fastapi.responses import FileResponse
from pydantic_ai import Agent

from ringcast import Node, RunHandle, using

from .accounts import Account
from .agent import open_agent
from .chats import Chat
from .inbox import inbox_routes
from .refunds import Database, open_database
from .shutdown import EventStream, end_streams_at
from .streams import as_ag_ui, as_text

Question = Annotated[str, Body(embed=True, max_length=10_000)]
Key = Annotated[str | None, Header(min_length=1, max_length=100)]  # a question that is sent again keeps its key


def create_app(node: Node) -> FastAPI:
    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
        async with node.lifespan(app):
            end_streams_at(signal.SIGINT)
            end_streams_at(signal.SIGTERM)
            yield

    app = FastAPI(lifespan=lifespan)
    app.include_router(inbox_routes(node))

    @app.get("/")
    async def page() -> FileResponse:
        return FileResponse(Path(__file__).with_name("page.html"))

    @app.get("/chats/{name}")
    async def questions(name: str) -> list[tuple[str, str]]:
        return await node.ref(Chat, name).recent()

    @app.post("/chats/{name}")
    async def say(name: str, text: Question, idempotency_key: Key = None) -> str:
        return await using(node.ref(Chat, name), idempotency_key=idempotency_key).ask(text)

    @app.get("/chats/{name}/answers/{id}")
    async def follow(name: str, id: str, last_event_id: Annotated[str | None, Header()] = None) -> EventStream:
        run = RunHandle(node.ref(Chat, name).answer, id)
        return EventStream(as_text(run, last_event_id))

    @app.api_route("/chats/{name}/answers/{id}/ag-ui", methods=["GET", "POST"])  # the protocol's clients post
    async def events(name: str, id: str) -> EventStream:
        run = RunHandle(node.ref(Chat, name).answer, id)
        return EventStream(as_ag_ui(run))

    @app.post("/chats/{name}/interrupt")
    async def interrupt(name: str) -> int:
        return await node.ref(Chat, name).interrupt()

    @app.get("/status")
    async def status() -> dict[str, int]:
        return {"nodes": len(node.members), "tokens": await node.ref(Account, "guest").used()}

    return app


node = Node(provide={Agent: open_agent, Database: open_database})
app = create_app(node)

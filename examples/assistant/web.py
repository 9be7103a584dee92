"""The routes. Any worker serves any chat, wherever its actor runs."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Header
from fastapi.responses import FileResponse, StreamingResponse
from pydantic_ai import Agent

from ringcast import Node, NodeStopped, RunHandle

from .accounts import Account
from .agent import open_agent
from .chats import Chat


def create_app(node: Node) -> FastAPI:
    app = FastAPI(lifespan=node.lifespan)

    @app.get("/")
    async def page() -> FileResponse:
        return FileResponse(Path(__file__).with_name("page.html"))

    @app.get("/chats/{name}")
    async def questions(name: str) -> list[tuple[str, str]]:
        return await node.ref(Chat, name).recent()

    @app.post("/chats/{name}")
    async def say(name: str, text: Annotated[str, Body(embed=True, max_length=10_000)]) -> str:
        return await node.ref(Chat, name).ask(text)

    @app.get("/chats/{name}/answers/{id}")
    async def follow(name: str, id: str, last_event_id: Annotated[str | None, Header()] = None) -> StreamingResponse:
        async def events() -> AsyncIterator[str]:
            run, problem = RunHandle(node.ref(Chat, name).answer, id), ""
            try:
                async for event in run.follow(after=last_event_id):  # a token of None says that its step begins again
                    yield f"id: {event.position}\ndata: {json.dumps([event.step, event.item])}\n\n"
                await run.result()
            except NodeStopped:  # the browser comes back, to another worker
                return
            except Exception as error:
                problem = "Stopped." if await run.status() == "cancelled" else str(error).partition("\n")[0]
            yield f"event: end\ndata: {json.dumps(problem)}\n\n"

        return StreamingResponse(events(), media_type="text/event-stream")

    @app.post("/chats/{name}/interrupt")
    async def interrupt(name: str) -> int:
        return await node.ref(Chat, name).interrupt()

    @app.get("/status")
    async def status() -> dict[str, int]:
        return {"nodes": len(node.members), "tokens": await node.ref(Account, "guest").used()}

    return app


node = Node(provide={Agent: open_agent})
app = create_app(node)

"""The routes. Any worker serves any chat, wherever its actor runs."""

import json
from collections.abc import AsyncIterator
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI
from fastapi.responses import FileResponse, StreamingResponse

from ringcast import CallError, Node

from .accounts import Account
from .chats import Chat
from .models import LanguageModel, Message, open_model


def create_app(node: Node) -> FastAPI:
    app = FastAPI(lifespan=node.lifespan)

    @app.get("/")
    async def page() -> FileResponse:
        return FileResponse(Path(__file__).with_name("page.html"))

    @app.get("/chats/{name}")
    async def history(name: str) -> list[Message]:
        return await node.ref(Chat, name).recent()

    @app.post("/chats/{name}")
    async def say(name: str, text: Annotated[str, Body(embed=True, max_length=10_000)]) -> int:
        return await node.ref(Chat, name).ask(text)

    @app.get("/chats/{name}/answers/{number}")
    async def follow(name: str, number: int) -> StreamingResponse:
        async def lines() -> AsyncIterator[str]:
            try:
                async for message in node.ref(Chat, name).follow(number):
                    yield json.dumps(asdict(message)) + "\n"
            except CallError:  # the status line has been sent, so the stream itself must say that the chat has moved
                yield json.dumps({"again": True}) + "\n"

        return StreamingResponse(lines(), media_type="application/x-ndjson")

    @app.post("/chats/{name}/interrupt")
    async def interrupt(name: str) -> int:
        return await node.ref(Chat, name).interrupt()

    @app.get("/status")
    async def status() -> dict[str, int]:
        return {"nodes": len(node.members), "tokens": await node.ref(Account, "guest").used()}

    return app


node = Node(provide={LanguageModel: open_model})
app = create_app(node)

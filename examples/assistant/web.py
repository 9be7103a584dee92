"""The routes. Any worker serves any chat, wherever its actor runs."""

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI
from fastapi.responses import FileResponse, StreamingResponse

from ringcast import Node

from .chats import Account, Chat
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
    async def say(name: str, text: Annotated[str, Body(embed=True, max_length=10_000)]) -> StreamingResponse:
        async def lines() -> AsyncIterator[str]:
            try:
                async for token in node.ref(Chat, name).reply(text):
                    yield json.dumps({"text": token}) + "\n"
            except Exception as error:  # the status line has been sent, so the stream itself must say it
                yield json.dumps({"error": str(error)}) + "\n"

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

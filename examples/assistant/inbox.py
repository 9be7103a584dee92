"""The approver's routes: the page, the approvals that wait in all chats, and the answer to one."""

from pathlib import Path
from typing import Annotated, Any

from fastapi import APIRouter, Body, HTTPException
from fastapi.responses import FileResponse

from ringcast import ApprovalClosed, Node, RunHandle

from .chats import Chat

Text = Annotated[str, Body(max_length=1000)]


def inbox_routes(node: Node) -> APIRouter:
    routes = APIRouter(prefix="/inbox")  # a real service adds a dependency that admits only its clerks

    @routes.get("")
    async def page() -> FileResponse:
        return FileResponse(Path(__file__).with_name("inbox.html"))

    @routes.get("/approvals")
    async def waiting() -> list[dict[str, Any]]:
        return [
            {"chat": one.key, "run": one.run.id, "name": one.name, "request": one.request, "deadline": one.deadline}
            async for one in node.approvals(Chat, limit=50)
        ]

    @routes.post("/approvals", status_code=204)
    async def answer(chat: Text, run: Text, name: Text, approved: Annotated[bool, Body()]) -> None:
        handle = RunHandle(node.ref(Chat, chat).answer, run)
        try:
            await (handle.approve if approved else handle.deny)(name, by="clerk")
        except ApprovalClosed:
            raise HTTPException(409, "This was answered otherwise, or does not wait any more.") from None

    return routes

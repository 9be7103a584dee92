"""The routes. Each socket follows its room's history and its presence, whichever worker has the room."""

import asyncio
import os
import re
from collections.abc import Coroutine
from dataclasses import asdict
from pathlib import Path as File
from typing import Annotated, Any

from fastapi import FastAPI, Path, Query, WebSocket, WebSocketDisconnect, WebSocketException, status
from fastapi.responses import FileResponse
from pydantic import BaseModel, Field, TypeAdapter, ValidationError

from ringcast import CallError, Inbox, Node, StoreError, retry, using
from ringcast.types import Present

from .rooms import Line, Room, User

node = Node()
app = FastAPI(lifespan=node.lifespan)

LINES_SHOWN = 50
ROOM_NAME = r"^[\w-]{1,40}$"
RoomName = Annotated[str, Path(pattern=ROOM_NAME)]
UserName = Annotated[str, Query(pattern=r"\S", max_length=20)]


class Say(BaseModel):
    id: str = Field(pattern=r"^[0-9a-f]{32}$")
    text: str = Field(min_length=1, max_length=500)


class Typing(BaseModel):
    typing: bool


FROM_PAGE: TypeAdapter[Say | Typing] = TypeAdapter(Say | Typing)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(File(__file__).with_name("page.html"))


@app.get("/status/{name}")
async def room_status(name: RoomName) -> dict[str, int]:
    return {"nodes": len(node.members), "room_pid": await retry(node.ref(Room, name).pid)}


@app.websocket("/rooms/{name:path}")
async def talk(socket: WebSocket, name: str, user: UserName, after: str = "") -> None:
    if not re.fullmatch(ROOM_NAME, name):
        await socket.accept()  # A browser cannot tell a refused handshake from an outage, and would try for ever.
        raise WebSocketException(status.WS_1008_POLICY_VIOLATION, "name a room with up to 40 letters, digits, _ and -")

    room = node.ref(Room, name)
    online = node.presence(f"rooms/{name}", User)
    try:
        lines = node.follow(room, Room.history, after=after, last=LINES_SHOWN)
    except ValueError:
        raise WebSocketException(status.WS_1008_POLICY_VIOLATION, "not a position") from None

    await socket.accept()
    try:
        async with lines, online.enter(User(user)) as me, online.subscribe() as users:
            # With this position, a page that is cut off before its first line misses none either.
            await socket.send_json({"pid": os.getpid(), "position": lines.position, "last": LINES_SHOWN})
            await until_one_ends(send_lines(socket, lines), send_users(socket, users), receive(socket, room, user, me))
    except WebSocketDisconnect:
        pass
    except ValidationError:
        raise WebSocketException(status.WS_1008_POLICY_VIOLATION, "not a message") from None
    except CallError, StoreError:  # The outage has outlasted the retries. The page reconnects, and sends again.
        raise WebSocketException(status.WS_1013_TRY_AGAIN_LATER) from None


async def send_lines(socket: WebSocket, lines: Inbox[Line]) -> None:
    async for line in lines:
        await socket.send_json({"position": lines.position, "line": asdict(line)})


async def send_users(socket: WebSocket, users: Inbox[dict[str, User | None]]) -> None:
    async for changes in users:
        await socket.send_json({"online": {id: user and asdict(user) for id, user in changes.items()}})


async def receive(socket: WebSocket, room: Room, user: str, me: Present[User]) -> None:
    async for text in socket.iter_text():
        message = FROM_PAGE.validate_json(text)
        if isinstance(message, Typing):
            me.set(User(user, message.typing))
        else:
            # The key makes it safe to repeat the call, both here and from a page that has reconnected.
            await retry(using(room, idempotency_key=message.id).say, Line(message.id, user, message.text))
            await socket.send_json({"stored": message.id})  # A repeated line may be too old to come back to the page.


async def until_one_ends(*loops: Coroutine[Any, Any, None]) -> None:
    """Run a socket's loops, and cancel the others when one returns or raises."""
    tasks = [asyncio.create_task(loop) for loop in loops]
    try:
        await next(asyncio.as_completed(tasks))
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

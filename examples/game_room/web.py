"""The routes. A page gets the frames from a topic, so watching sends the room no message."""

import json
from collections.abc import AsyncIterator
from dataclasses import asdict
from pathlib import Path as File
from typing import Annotated

from fastapi import Body, FastAPI, HTTPException, Path
from fastapi.responses import FileResponse, StreamingResponse

from ringcast import Node

from .rooms import Frame, Player, Room, RoomFull

node = Node()
app = FastAPI(lifespan=node.lifespan)

RoomName = Annotated[str, Path(pattern=r"^[\w-]{1,40}$")]
Place = Annotated[float, Body(ge=0, le=1)]


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(File(__file__).with_name("page.html"))


@app.post("/rooms/{room}")
async def play(
    room: RoomName,
    name: Annotated[str, Body(min_length=1, max_length=20)],
    text: Annotated[str, Body(max_length=80)],
    x: Place,
    y: Place,
) -> None:
    try:
        await node.ref(Room, room).play(name, Player(text, x, y))
    except RoomFull as error:
        raise HTTPException(409, str(error)) from None


@app.get("/rooms/{room}")
async def watch(room: RoomName) -> StreamingResponse:
    async def events() -> AsyncIterator[str]:
        async with node.topic(f"frames/{room}", Frame).subscribe(buffer=2) as frames:  # a slow page skips frames
            yield "retry: 200\n\n"
            async for frame in frames:
                yield f"data: {json.dumps(asdict(frame))}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@app.get("/status")
async def status() -> list[str]:
    return [member.id for member in node.members]

"""Redis pub/sub by hand: one subscription for each worker, and a loop over the room's sockets.

This is the cheapest way to broadcast between workers. It keeps no history, and one slow socket stops all others.
"""

import asyncio
import contextlib
import os
from collections import defaultdict
from collections.abc import AsyncGenerator
from typing import Any

import redis.asyncio
from fastapi import FastAPI, WebSocket

from .clients import READY

server: Any = redis.asyncio.from_url(os.environ["ROOMS_SERVER"], decode_responses=True, socket_timeout=None)
subscription = server.pubsub(ignore_subscribe_messages=True)
rooms: defaultdict[str, list[WebSocket]] = defaultdict(list)


async def deliver() -> None:
    async for message in subscription.listen():
        for socket in rooms[message["channel"]]:
            await socket.send_text(message["data"])


@contextlib.asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncGenerator[None]:
    await subscription.subscribe("nothing")  # `listen` ends when there is no channel.
    task = asyncio.create_task(deliver())
    yield
    task.cancel()


app = FastAPI(lifespan=lifespan)


@app.websocket("/rooms/{room}")
async def talk(socket: WebSocket, room: str) -> None:
    await socket.accept()
    rooms[room].append(socket)
    if len(rooms[room]) == 1:
        await subscription.subscribe(room)
    await socket.send_text(READY)
    async for text in socket.iter_text():
        await server.publish(room, text)

"""Two applications on ringcast: one with a plain topic for each room, and one that follows a durable actor's list."""

import asyncio
import os
from collections.abc import Awaitable, Callable

from fastapi import FastAPI, WebSocket

from ringcast import DurableActor, Inbox, Node, Seeds, stored_list

from .clients import READY


class Room(DurableActor[None], name="rooms.Room"):
    history = stored_list(str, followed=True)

    async def say(self, text: str) -> None:
        await self.history.append(text)


is_first = os.environ["ROOMS_LISTEN"] == os.environ["ROOMS_SEED"]
has_database = os.environ["ROOMS_SERVER"] != "memory:"
node = Node(
    cluster="rooms",
    listen=os.environ["ROOMS_LISTEN"],
    discovery=[] if is_first else [Seeds([os.environ["ROOMS_SEED"]])],
    secret=bytes.fromhex(os.environ["ROOMS_SECRET"]),
    store=os.environ["ROOMS_SERVER"] if has_database else None,
    hosts=[__name__] if has_database else [],
)
topic_app = FastAPI(lifespan=node.lifespan)
follow_app = FastAPI(lifespan=node.lifespan)


async def serve(socket: WebSocket, inbox: Inbox[str], say: Callable[[str], Awaitable[None]]) -> None:
    async def send_lines() -> None:
        async with inbox:
            await socket.send_text(READY)
            async for text in inbox:
                await socket.send_text(text)

    await socket.accept()
    sending = asyncio.create_task(send_lines())
    try:
        async for text in socket.iter_text():
            await say(text)
    finally:
        sending.cancel()


@topic_app.websocket("/rooms/{name}")
async def talk_on_topic(socket: WebSocket, name: str) -> None:
    topic = node.topic(name, str)
    await serve(socket, topic.subscribe(), topic.publish)


@follow_app.websocket("/rooms/{name}")
async def talk_in_room(socket: WebSocket, name: str) -> None:
    room = node.ref(Room, name)
    await serve(socket, node.follow(room, Room.history), room.say)

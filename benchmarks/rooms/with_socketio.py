"""python-socketio with its Redis manager, on WebSockets only."""

import os

import socketio

from .clients import READY

manager = socketio.AsyncRedisManager(os.environ["ROOMS_SERVER"], redis_options={"socket_timeout": None})
server = socketio.AsyncServer(async_mode="asgi", client_manager=manager, ping_interval=3600)
app = socketio.ASGIApp(server)
room_of: dict[str, str] = {}


@server.event
async def join(sid: str, room: str) -> None:
    room_of[sid] = room
    await server.enter_room(sid, room)
    await server.emit("line", READY, to=sid, ignore_queue=True)


@server.event
async def say(sid: str, text: str) -> None:
    await server.emit("line", text, to=room_of[sid])

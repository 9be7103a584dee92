"""The python-socketio application, which first inserts each line into PostgreSQL, as a chat with history does."""

import os

import asyncpg
import socketio

from .with_socketio import room_of, server

TABLE = "CREATE TABLE IF NOT EXISTS line (room text, id bigserial, text text, PRIMARY KEY (room, id))"
pool: asyncpg.Pool


async def open_pool() -> None:
    global pool
    pool = await asyncpg.create_pool(os.environ["ROOMS_DATABASE"], min_size=5, max_size=5, reset=skip_reset)
    await pool.execute(TABLE)


async def skip_reset(connection: asyncpg.Connection) -> None:
    """Spare the second statement that the pool would send after each use."""


@server.on("say")  # This replaces the handler that saves nothing.
async def say(sid: str, text: str) -> None:
    await pool.execute("INSERT INTO line (room, text) VALUES ($1, $2)", room_of[sid], text)
    await server.emit("line", text, to=room_of[sid])


app = socketio.ASGIApp(server, on_startup=open_pool)

"""A Litestar application with a gateway, for a server to run. It makes the file ``left`` once its node has left."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from litestar import Litestar, asgi
from litestar.types import Receive, Scope, Send

from ringcast import DurableActor, Node, NodeConfig, handler
from ringcast.http import gateway


class Chat(DurableActor[int], name="mounted.Chat", expose=True):
    async def name(self) -> str:
        return str(self.context.key)

    @handler(resumable=True)
    async def answer(self) -> None:
        await self.context.step("greet", self._greet)
        await self.context.sleep(3600, name="think")

    async def _greet(self) -> None:
        self.context.emit("hello")


config = NodeConfig(task_slots=0, drain_timeout=1)
node = Node(cluster=os.environ["CLUSTER"], discovery=[], store="memory:", config=config)
chats: Any = gateway(node, [Chat], authenticate=lambda request: "ann", authorize=None)


@asgi("/v1/actors", is_mount=True, copy_scope=True)
async def actors(scope: Scope, receive: Receive, send: Send) -> None:
    await chats(scope, receive, send)


@contextlib.asynccontextmanager
async def lifespan(app: Litestar) -> AsyncIterator[None]:
    async with node.lifespan(app):
        yield
    await asyncio.to_thread(Path("left").touch)


app = Litestar([actors], lifespan=[lifespan])

"""Background streams that stay open, each on its own actor: ``with_streams CLUSTER server|ADDRESS``."""

import asyncio
import sys
from collections.abc import AsyncIterator

from ringcast import Actor, Node, Seeds, handler, run

from .worker import Load, serve


class Chat(Actor):
    @handler(background=True, timeout=600)
    async def reply(self, text: str) -> AsyncIterator[str]:
        yield text
        await asyncio.Event().wait()  # for a model's next token


async def main(cluster: str, role: str) -> None:
    streams: list[AsyncIterator[str]] = []

    async def open_stream(_: int) -> None:
        streams.append(stream := node.ref(Chat, len(streams)).reply("hello"))
        assert await anext(stream) == "hello"

    if role == "server":
        node = Node(cluster=cluster, discovery=[])
    else:
        node = Node(cluster=cluster, discovery=[Seeds([role])], bootstrap="join", hosts=[])
    async with node:
        await serve({"open": Load([open_stream] * 16)}, node.address)


if __name__ == "__main__":
    run(main(*sys.argv[1:]))

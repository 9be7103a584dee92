"""A TCP proxy that can cut a connection before or after the server handles a request."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class Cut(enum.Enum):
    """The point at which the next active connection is cut."""

    NOWHERE = enum.auto()
    REQUEST = enum.auto()
    """Before the request reaches the server."""
    ANSWER = enum.auto()
    """After the server has answered, before the answer arrives."""


class Proxy:
    """Forwards bytes until a test requests a cut."""

    def __init__(self, port: int) -> None:
        """Create a proxy for a server on the loopback interface."""
        self.cut = Cut.NOWHERE
        self.cuts = 0
        self.request_bytes = 0
        self.port = 0
        self.server_port = port
        """The port that new connections are forwarded to."""
        self.change: tuple[bytes, bytes] = b"", b""
        """Bytes to find in requests, and their replacement of the same length."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._clients: set[asyncio.StreamWriter] = set()

    def say(self, words: bytes) -> None:
        """Send unsolicited bytes to all clients, as if from the server."""
        for client in self._clients:
            client.write(words)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Forward one connection."""
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        self._clients.add(writer)
        try:
            there = await asyncio.open_connection("127.0.0.1", self.server_port)
            ways = [
                asyncio.create_task(self._pass_on(reader, there[1], Cut.REQUEST)),
                asyncio.create_task(self._pass_on(there[0], writer, Cut.ANSWER)),
            ]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                there[1].close()
                for way in ways:
                    way.cancel()
                await asyncio.gather(*ways, return_exceptions=True)  # `stop` may cancel this
        finally:
            writer.close()
            self._clients.discard(writer)
            self._tasks.discard(task)

    async def _pass_on(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, here: Cut) -> None:
        while data := await reader.read(65536):
            if self.cut is here:
                self.cut = Cut.NOWHERE
                self.cuts += 1
                return
            if here is Cut.REQUEST:
                self.request_bytes += len(data)
            if here is Cut.REQUEST and self.change[0]:
                data = data.replace(*self.change)
            writer.write(data)
            await writer.drain()

    async def stop(self) -> None:
        """Close all connections."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # transports close a step later


@asynccontextmanager
async def proxy_before(port: int) -> AsyncIterator[Proxy]:
    """Run a proxy in front of a server."""
    proxy = Proxy(port)
    server = await asyncio.start_server(proxy.serve, "127.0.0.1", 0)
    proxy.port = server.sockets[0].getsockname()[1]
    try:
        yield proxy
    finally:
        server.close()
        await proxy.stop()

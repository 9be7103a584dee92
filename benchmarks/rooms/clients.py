"""WebSocket clients that only count what they receive, so that they take little of the machine."""

import asyncio
from typing import cast

READY = "!"
"""What an application sends once a socket has joined its room."""

LINE = "#" + "x" * 99
"""The text of every message. Clients count its first character."""

_FINAL_TEXT_FRAME = 0x81
_MASKED = 0x80


class Tally:
    """Counts the deliveries to all sockets of one system."""

    def __init__(self) -> None:
        self._missing = 0
        self._complete = asyncio.Event()

    def expect(self, deliveries: int) -> None:
        self._missing = deliveries
        self._complete.clear()

    def add(self, deliveries: int) -> None:
        self._missing -= deliveries
        if self._missing <= 0:
            self._complete.set()

    async def wait(self) -> None:
        """Wait for the expected deliveries. A system that loses or repeats one fails the benchmark."""
        await asyncio.wait_for(self._complete.wait(), 120)
        assert self._missing == 0, "a line was delivered twice"


class CountingClient(asyncio.Protocol):
    """A plain WebSocket in one room."""

    def __init__(self, room: str, tally: Tally) -> None:
        self.room = room
        self.has_joined = asyncio.Event()
        self._tally = tally

    @property
    def path(self) -> str:
        return f"/rooms/{self.room}"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        request = (
            f"GET {self.path} HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n"
        )
        self.transport.write(request.encode())

    def send(self, text: str) -> None:
        """Send a text of under 126 bytes. Its mask is four zeros, which leave it as it is."""
        self.transport.write(bytes([_FINAL_TEXT_FRAME, _MASKED | len(text)]) + bytes(4) + text.encode())

    def say(self) -> None:
        self.send(LINE)

    def data_received(self, data: bytes) -> None:
        if self.has_joined.is_set():
            self._tally.add(data.count(LINE[0].encode()))
        else:
            self.continue_joining(data)

    def continue_joining(self, data: bytes) -> None:
        if READY.encode() in data:
            self.has_joined.set()


class SocketIOClient(CountingClient):
    """The same in Socket.IO's protocol, in which ``40`` connects and ``42`` is an event."""

    @property
    def path(self) -> str:
        return "/socket.io/?EIO=4&transport=websocket"

    def say(self) -> None:
        self.send(f'42["say","{LINE}"]')

    def continue_joining(self, data: bytes) -> None:
        if b"pingInterval" in data:
            self.send("40")
        elif b'40{"sid"' in data:
            self.send(f'42["join","{self.room}"]')
        else:
            super().continue_joining(data)

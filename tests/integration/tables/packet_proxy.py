"""A TCP proxy on the loopback that strikes at one chosen packet: it cuts the connection, goes silent, or calls back.

A packet is what one read returns, in either direction. PostgreSQL's clients wait for each answer, so on a connection
that is already open these are the same in each run.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from urllib.parse import urlsplit


@dataclass
class Fault:
    """What happens at one packet. Afterwards the connection is cut, unless it `goes_silent`.

    Attributes:
        packet: How many packets pass before it.
        is_passed_on: Whether the packet still reaches the other side.
        counts_from: Packets are counted from the first that contains these bytes.
        goes_silent: Whether both sides stay connected and hear nothing more, not even of the other's end.
        action: Called when the fault strikes, for example to kill the client.
        struck_at: The packet, once the fault has struck.
    """

    packet: int
    is_passed_on: bool
    counts_from: bytes = b""
    goes_silent: bool = False
    action: Callable[[], None] = lambda: None
    struck_at: bytes | None = None

    def __str__(self) -> str:
        return f"{'after' if self.is_passed_on else 'before'} packet {self.packet} ({self.struck_at!r:.60})"


class PacketProxy:
    """Passes packets on until the one that `arm` has chosen.

    Attributes:
        address: The server's address, with the proxy's port.
        struck: Set when the armed fault has struck.
        requests: The number of packets that clients have sent, which is that of their round trips.
    """

    def __init__(self, server_address: str) -> None:
        self._server_port = urlsplit(server_address).port
        self._fault: Fault | None = None
        self._passed = 0
        self._tasks: set[asyncio.Task[None]] = set()
        self.address = server_address
        self.struck = asyncio.Event()
        self.requests = 0

    def arm(self, fault: Fault | None) -> None:
        self._fault = fault
        self._passed = 0
        self.struck.clear()

    def _fault_at(self, packet: bytes) -> Fault | None:
        fault = self._fault
        if fault is None or not (self._passed or fault.counts_from in packet):
            return None
        if self._passed < fault.packet:
            self._passed += 1
            return None
        self._fault = None
        fault.struck_at = packet
        return fault

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._serve(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_client), contextlib.suppress(OSError):
            from_server, to_server = await asyncio.open_connection("127.0.0.1", self._server_port)
            directions = [
                asyncio.create_task(self._pass_on(from_client, to_server, are_requests=True)),
                asyncio.create_task(self._pass_on(from_server, to_client)),
            ]
            with contextlib.closing(to_server):
                try:
                    ended, _ = await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    for direction in directions:
                        direction.cancel()
                if any(fault is not None and fault.goes_silent for fault in (one.result() for one in ended)):
                    await asyncio.Event().wait()

    async def _pass_on(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, are_requests: bool = False
    ) -> Fault | None:
        """Pass on one direction until it ends. Return the fault that has ended it, if one has."""
        with contextlib.suppress(OSError):
            while packet := await reader.read(1 << 20):
                self.requests += are_requests
                fault = self._fault_at(packet)
                if fault is None or fault.is_passed_on:
                    writer.write(packet)
                if fault is not None:
                    fault.action()
                    self.struck.set()
                    return fault
        return None


@contextlib.asynccontextmanager
async def packet_proxy(server_address: str) -> AsyncIterator[PacketProxy]:
    """Run a proxy before a server on the loopback."""
    proxy = PacketProxy(server_address)
    listener = await asyncio.start_server(proxy._accept, "127.0.0.1", 0)
    port = listener.sockets[0].getsockname()[1]
    proxy.address = server_address.replace(f":{proxy._server_port}/", f":{port}/")
    try:
        yield proxy
    finally:
        listener.close()
        for task in proxy._tasks:
            task.cancel()
        await asyncio.gather(*proxy._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # transports close a step later

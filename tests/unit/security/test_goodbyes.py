"""TLS shutdown: with ``close_notify`` (the "goodbye"), with data after it, and without it.

The peer is scripted record by record, because no library sends these sequences.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop

from ringcast.security.channels import CONTROL
from ringcast.security.secret import Secret, new_key
from ringcast.security.streams import accepted
from ringcast.security.trust import Trust
from ringcast.security.tunnel import LINGER, Tunnel

SECRET = Secret((new_key(1),)).render().encode()
WAIT_LIMIT = 5.0
RECORD = b"\x17\x03\x03\x00\x05hello"
"""An application data record that cannot be decrypted."""


class Other:
    """A TLS peer scripted by the test."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self._loop = asyncio.get_running_loop()
        context = Trust.found(SECRET, "shop").dialling(CONTROL)
        assert context is not None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._incoming, self._outgoing)

    async def shake_hands(self) -> None:
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._loop.sock_sendall(self.connection, self._outgoing.read())
                self._incoming.write(await self._loop.sock_recv(self.connection, 65536))
            else:
                await self._loop.sock_sendall(self.connection, self._outgoing.read())
                return

    def sealed(self, data: bytes) -> bytes:
        self.tls.write(data)
        return self._outgoing.read()

    def goodbye(self) -> bytes:
        with pytest.raises(ssl.SSLWantReadError):
            self.tls.unwrap()
        return self._outgoing.read()

    async def say(self, *parts: bytes) -> None:
        await self._loop.sock_sendall(self.connection, b"".join(parts))

    async def hears_goodbye(self) -> bool:
        """Read until EOF; return whether the last record was ``close_notify``."""
        while data := await self._loop.sock_recv(self.connection, 65536):
            self._incoming.write(data)
        try:
            self.tls.unwrap()
        except ssl.SSLError:
            return False
        return True

    def reset(self) -> None:
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.connection.close()


class Inside(asyncio.Protocol):
    """A protocol that records the tunnel's callbacks."""

    def __init__(self) -> None:
        self.told: list[str] = []
        self.received = b""
        self.transport: Tunnel
        self.opened = asyncio.Event()
        self.ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, Tunnel)
        self.transport = transport
        self.opened.set()

    def data_received(self, data: bytes) -> None:
        self.told.append("data")
        self.received += data

    def eof_received(self) -> None:
        self.told.append("end")

    def connection_lost(self, exc: Exception | None) -> None:
        self.ended.set_result(exc)


async def a_pair() -> tuple[socket.socket, socket.socket]:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        one = socket.socket()
        one.setblocking(False)
        _, (other, _) = await asyncio.gather(loop.sock_connect(one, listener.getsockname()), loop.sock_accept(listener))
    return one, other


async def conversation() -> tuple[Other, Inside]:
    one, connection = await a_pair()
    serving = Trust.found(SECRET, "shop").serving(CONTROL)
    assert serving is not None
    inside, other = Inside(), Other(one)
    tunnel = Tunnel(serving, inside, is_server=True)
    await asyncio.get_running_loop().connect_accepted_socket(lambda: tunnel, connection)
    await other.shake_hands()
    await inside.opened.wait()
    return other, inside


Scenario = Callable[[], Coroutine[Any, Any, None]]


async def a_goodbye_is_answered_and_ends_the_connection() -> None:
    other, inside = await conversation()
    await other.say(other.sealed(b"last words"), other.goodbye())
    assert await inside.ended is None
    assert inside.told == ["data", "end"]
    assert inside.received == b"last words"
    assert await other.hears_goodbye()
    other.connection.close()


async def data_after_a_goodbye_is_discarded() -> None:
    for after in (RECORD, RECORD[:7], b"x", RECORD * 5000, bytes(100_000)):
        other, inside = await conversation()
        await other.say(other.sealed(b"last words"), other.goodbye(), after)
        assert await inside.ended is None
        assert inside.received == b"last words"
        other.connection.close()


async def a_peer_that_stops_reading_after_its_goodbye_is_dropped() -> None:
    other, inside = await conversation()
    inside.transport.write(bytes(20_000_000))
    await other.say(other.goodbye())
    began = asyncio.get_running_loop().time()
    assert await inside.ended is None
    assert asyncio.get_running_loop().time() - began < 3 * LINGER
    other.connection.close()


async def closing_right_after_a_goodbye_is_a_clean_end() -> None:
    """A leaving node closes immediately, so data still in flight to it causes a reset."""
    other, inside = await conversation()
    inside.transport.write(bytes(100_000))
    await other.say(other.goodbye())
    other.connection.close()
    assert await inside.ended is None


async def an_end_without_a_goodbye_is_an_error() -> None:
    for half in (b"", RECORD[:2], RECORD[:8]):
        other, inside = await conversation()
        await other.say(other.sealed(b"what came"), half)
        other.connection.shutdown(socket.SHUT_WR)
        error = await inside.ended
        assert isinstance(error, ConnectionResetError)
        assert "without a TLS shutdown" in str(error)
        assert inside.received == b"what came"
        other.connection.close()


async def so_is_a_reset() -> None:
    other, inside = await conversation()
    other.reset()
    assert isinstance(await inside.ended, ConnectionResetError)


async def a_stream_returns_its_data_and_then_tells_eof_from_truncation() -> None:
    loop = asyncio.get_running_loop()
    for is_cut in (True, False):
        one, connection = await a_pair()
        other = Other(one)
        (reader, writer), _ = await asyncio.gather(
            accepted(connection, Trust.found(SECRET, "shop").serving(CONTROL)), other.shake_hands()
        )
        await other.say(other.sealed(b"all that came"), b"" if is_cut else other.goodbye())
        one.shutdown(socket.SHUT_WR)
        while await loop.sock_recv(one, 1000):  # it has closed: all has been taken in
            pass
        assert await reader.readexactly(3) == b"all"
        assert await reader.read(100) == b" that came"
        if is_cut:
            with pytest.raises(ConnectionResetError):
                await reader.read(100)
            with pytest.raises(ConnectionResetError):
                await reader.readexactly(1)
        else:
            assert await reader.read() == b""
            with pytest.raises(asyncio.IncompleteReadError):
                await reader.readexactly(1)
        writer.close()
        one.close()


SCENARIOS: list[Scenario] = [
    a_goodbye_is_answered_and_ends_the_connection,
    data_after_a_goodbye_is_discarded,
    a_peer_that_stops_reading_after_its_goodbye_is_dropped,
    closing_right_after_a_goodbye_is_a_clean_end,
    an_end_without_a_goodbye_is_an_error,
    so_is_a_reset,
    a_stream_returns_its_data_and_then_tells_eof_from_truncation,
]


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize("run", SCENARIOS, ids=lambda run: run.__name__)
def test_tls_shutdown_cases_on_each_event_loop(
    run: Scenario, new_loop: Callable[[], asyncio.AbstractEventLoop]
) -> None:
    async def in_time() -> None:
        async with asyncio.timeout(WAIT_LIMIT):
            await run()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(in_time())

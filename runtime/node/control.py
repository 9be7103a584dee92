"""The control channel, through which commands such as `ringcast status` query a running node.

A connection starts with the preamble of channel ``C``, followed by TLS. It carries one request and one response, each a
msgpack map with a four-byte length prefix. Only a peer that could be a member passes the handshake. A limited node may
read what members share anyway, but may not list actors or control nodes. An oversized request is not read, and any
other invalid request gets ``{"error": text}``.

`node_requests` lists the requests.
"""

import asyncio
import contextlib
import socket
from typing import Any, Final, cast

import msgpack

from ringcast.errors import HandshakeRefused, RingcastError
from ringcast.security.channels import CONTROL
from ringcast.security.identity import Identity
from ringcast.security.streams import accepted
from ringcast.security.trust import Trust

from ...discovery.messages.msgpack_check import check_msgpack
from ..config import NodeConfig
from ..transport.frames import HEAD
from .node_requests import NodeRequests

MAX_REQUEST: Final = 64 * 1024
MAX_DEPTH: Final = 16
"""Maximum nesting of lists and dicts in a request or response."""
LIMIT: Final = 5.0
"""The timeout for one request, in seconds."""


def framed(message: dict[str, Any]) -> bytes:
    """Encode a request or response, with its length prefix."""
    body = cast("bytes", msgpack.packb(message, default=str))  # pyright: ignore[reportUnknownMemberType]
    return HEAD.pack(len(body)) + body


def opened(body: bytes) -> dict[str, Any]:
    """Decode the body of a request or response.

    Raises:
        ValueError: If the body is not a valid msgpack map.
    """
    check_msgpack(body, depth=MAX_DEPTH)
    message = cast("object", msgpack.unpackb(body))  # pyright: ignore[reportUnknownMemberType]
    if not isinstance(message, dict):
        raise ValueError("a message between the `ringcast` command and a node is malformed: it is not a map")
    return cast("dict[str, Any]", message)


class Control:
    """Serves one node's control channel."""

    def __init__(self, requests: NodeRequests, trust: Trust, config: NodeConfig) -> None:
        """Create the server. `trust` authenticates its peers."""
        self.refused = 0
        self._requests = requests
        self._trust = trust
        self._config = config
        self._handshakes: dict[asyncio.Task[Any] | None, None] = {}
        """The tasks whose peers are not authenticated yet, oldest first."""
        self._answering = 0
        """The number of open connections that have passed the handshake."""

    async def serve(self, sock: socket.socket) -> None:
        """Serve one request on a socket whose preamble has been read."""
        task = asyncio.current_task()
        self._make_room_for_handshake()
        self._handshakes[task] = None

        asker = ""
        with contextlib.suppress(OSError):  # the peer may have gone already
            asker = sock.getpeername()[0]

        try:
            async with asyncio.timeout(self._config.handshake_timeout):
                reader, writer = await accepted(sock, self._trust.serving(CONTROL))
        except (OSError, TimeoutError) as error:
            self.refused += 1  # not logged, because anyone can cause this repeatedly
            self._requests.record_refusal(asker, None, f"the handshake failed: {error!r}")
            return
        finally:
            self._handshakes.pop(task, None)

        await self._exchange(reader, writer, asker)

    def _make_room_for_handshake(self) -> None:
        """At the limit, drop the oldest handshake, so that silent connections cannot lock an operator out."""
        if len(self._handshakes) >= self._config.handshakes_pending:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            assert oldest is not None
            oldest.cancel()

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, asker: str) -> None:
        """Read a request from the host `asker`, write the response, and close the connection."""
        self._answering += 1
        who: Identity | None = None
        try:
            async with asyncio.timeout(LIMIT):
                if self._trust.is_encrypted:
                    who = self._trust.peer(writer.get_extra_info("ssl_object"), CONTROL)
                if self._answering > self._config.control_connections:
                    raise HandshakeRefused(
                        f"node {self._trust.node_id} is already handling {self._answering} control requests, and the "
                        f"limit is NodeConfig(control_connections={self._config.control_connections}): try again"
                    )

                (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
                if size > MAX_REQUEST:
                    return
                request = await reader.readexactly(size)
                writer.write(await self._respond(request, asker, who))
                await writer.drain()
        except HandshakeRefused as error:
            self.refused += 1
            self._requests.record_refusal(asker, who, str(error))
            writer.write(framed({"error": str(error)}))
        except TimeoutError, OSError, asyncio.IncompleteReadError:
            writer.transport.abort()  # otherwise an unread response would stay buffered forever
        finally:
            self._answering -= 1
            writer.close()

    async def _respond(self, data: bytes, asker: str, who: Identity | None) -> bytes:
        """Answer a request, or report its failure to the requester. A failure must not affect the node."""
        try:
            return framed(await self._requests.answer(opened(data), asker, who))
        except Exception as error:
            why = str(error) if isinstance(error, RingcastError) else f"the request is wrong: {error}"
            return framed({"error": why})

"""The watchdog channel, on which a node whose event loop is blocked names the line that blocks it.

Links and the control channel need the actors' loop, so this channel is served on the membership thread. It has no
request. After the TLS handshake the node sends one line of JSON, a `StallReport`. A node whose loop runs closes the
connection before the handshake.
"""

import asyncio
import contextlib
import json
import socket
from collections.abc import AsyncIterator, Callable
from typing import Final, TypedDict

from ringcast.errors import HandshakeRefused
from ringcast.security.audit import audit_refusal
from ringcast.security.channels import WATCHDOG
from ringcast.security.streams import accepted, dialled
from ringcast.security.trust import Trust

from ...discovery.transport.address import split_address
from ...discovery.transport.preamble import preamble
from .errors import BlockedError, NoAnswerError
from .validation import validator

CONNECTIONS_MAX: Final = 4
LIMIT: Final = 2.0
"""Seconds that one connection may take."""


class StallReport(TypedDict):
    """How long a node's loop has been blocked, and at which ``file:line``."""

    node: str
    seconds: float
    at: str


class StallServer:
    """Serves one node's watchdog channel. Use it on the membership thread."""

    def __init__(self, trust: Trust, stall: Callable[[], tuple[float, str, str] | None]) -> None:
        """Report what `stall` returns; see `Watchdog.stall`."""
        self._trust = trust
        self._stall = stall
        self._tasks: set[asyncio.Task[None]] = set()

    def accept(self, sock: socket.socket) -> None:
        """Take a socket whose preamble has been read."""
        if len(self._tasks) >= CONNECTIONS_MAX or (stall := self._stall()) is None:
            sock.close()
            return
        task = asyncio.create_task(self._send(sock, {"node": self._trust.node_id, "seconds": stall[0], "at": stall[1]}))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _send(self, sock: socket.socket, report: StallReport) -> None:
        trust = self._trust
        address = ""
        who = None
        with contextlib.suppress(OSError):
            address = sock.getpeername()[0]
        try:
            async with asyncio.timeout(LIMIT):
                _, writer = await accepted(sock, trust.serving(WATCHDOG))
            with contextlib.closing(writer):
                who = trust.peer(writer.get_extra_info("ssl_object"), WATCHDOG) if trust.is_encrypted else None
                if who is not None and who.allow is not None:
                    raise HandshakeRefused(
                        "a limited node may not ask where a loop is blocked; use the cluster's secret"
                    )
                writer.write(json.dumps(report).encode() + b"\n")
        except (OSError, HandshakeRefused) as error:
            audit_refusal("command refused", node=trust.node_id, who=who, address=address, reason=repr(error))


async def ask_watchdog(trust: Trust, address: str, node: str | None) -> BlockedError | None:
    """Return where a node's loop is blocked; None if it runs, or the node does not say. The caller sets the timeout."""
    try:
        reader, writer = await dialled(*split_address(address), trust.dialling(WATCHDOG), preamble(WATCHDOG))
        with contextlib.closing(writer):
            if trust.is_encrypted:
                trust.peer(writer.get_extra_info("ssl_object"), WATCHDOG, node)
            report = json.loads(await reader.readline())
    except OSError, HandshakeRefused, ValueError, RecursionError:
        return None
    if not validator(StallReport)(report):
        return None
    return BlockedError(node or report["node"], report["seconds"], report["at"])


@contextlib.asynccontextmanager
async def answer_within(seconds: float, trust: Trust, address: str, node: str | None) -> AsyncIterator[None]:
    """Limit the wait for a node's answer. Before the time is over, ask the node's watchdog for the cause.

    Raises:
        NoAnswerError: If the block times out; `BlockedError` if the watchdog has named a line by then.
    """

    async def ask_late() -> BlockedError | None:
        await asyncio.sleep(max(seconds / 2, seconds - LIMIT))
        return await ask_watchdog(trust, address, node)

    asking = asyncio.create_task(ask_late())
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        blocked = asking.result() if asking.done() else None
        raise blocked or NoAnswerError(f"no answer within {seconds:g} s: the node hangs, or is stopped") from None
    finally:
        asking.cancel()

"""How two members connect when the event loop of either is too slow for the ordinary limits of a handshake.

The accepting node cannot tell a slow member from a stranger before it has authenticated, so it cannot wait longer for
it. The dialling node can: it knows that it has dialled a member. So it is always the dialler that waits:

* If the peer is slow, a dial connects and gets no answer in time. The next one waits as long as a loop may be blocked.
* If the dialler is slow, the peer cuts it off. That peer then dials the members at the address which it has cut off,
  and waits for them. A stranger gains nothing by this, except that members connect to each other.

For the second case the peer's links must learn of the dial, and they do only if its preamble arrives in time. So after
a sign of slowness, the membership thread makes the TCP connection and sends the preamble.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
from collections.abc import Callable
from dataclasses import dataclass

from ...discovery.address import split_address
from ...discovery.member import Member
from ...discovery.transport.preamble import preamble
from ...discovery.transport.sockets import connected
from ...security.channels import LINKS

CallInThread = Callable[[Callable[[], None]], None]
"""Has a function called on another thread's event loop."""


@dataclass(slots=True)
class SlowDial:
    """The state of the dials to a peer after a handshake with it was too slow. It ends when the peer is connected.

    Attributes:
        has_sent_hello: Whether the current attempt has sent this node's hello, which the peer may be about to accept.
        has_refused_peer: Whether this node has refused a dial of the peer in favour of its own.
    """

    has_sent_hello: bool = False
    has_refused_peer: bool = False

    def gives_way(self) -> bool:
        """Decide whether to accept the peer's dial, although this node is dialling too and has the right of way.

        This node may be the slow one, whose dials never succeed. But if both nodes accepted each other's dial at once,
        both would close their own. So a dial whose hello is on its way keeps the right of way once.
        """
        if self.has_sent_hello and not self.has_refused_peer:
            self.has_refused_peer = True
            return False
        return True


def may_run_at(member: Member, host: str) -> bool:
    """Return whether a connection from the IP address `host` may be a member's. That is so for any with a DNS name."""
    advertised, _ = split_address(member.address)
    try:
        ipaddress.ip_address(advertised)
    except ValueError:
        return True
    return advertised == host.removeprefix("::ffff:")


async def connect_in_thread(call_in_thread: CallInThread, address: str, seconds: float) -> socket.socket:
    """Have another thread's loop connect to a node and send the preamble of links, and return the socket.

    Raises:
        OSError: If the address cannot be reached within `seconds`.
    """
    own_loop = asyncio.get_running_loop()
    result: asyncio.Future[socket.socket | OSError] = own_loop.create_future()
    tasks: list[asyncio.Task[None]] = []

    def deliver(outcome: socket.socket | OSError) -> None:
        if result.cancelled():
            _close(outcome)
        else:
            result.set_result(outcome)

    async def connect() -> None:
        outcome = await _connect_with_preamble(address, seconds)
        try:
            own_loop.call_soon_threadsafe(deliver, outcome)
        except RuntimeError:  # that loop was closed meanwhile
            _close(outcome)

    call_in_thread(lambda: tasks.append(asyncio.create_task(connect())))
    try:
        outcome = await result
    except asyncio.CancelledError:
        if not result.cancelled():  # the socket was delivered just before the cancellation
            _close(result.result())
        raise
    if isinstance(outcome, OSError):
        raise outcome
    return outcome


async def _connect_with_preamble(address: str, seconds: float) -> socket.socket | OSError:
    """Return the connected socket, or the error. Any exception on the membership thread would stop the node."""
    try:
        async with asyncio.timeout(seconds):
            sock = await connected(address)
    except OSError as error:
        return error
    except ValueError as error:
        return OSError(str(error))
    with contextlib.suppress(OSError):  # the connection may already be reset; the first read reports that
        sock.send(preamble(LINKS))
    return sock


def _close(outcome: socket.socket | OSError) -> None:
    if not isinstance(outcome, OSError):
        outcome.close()

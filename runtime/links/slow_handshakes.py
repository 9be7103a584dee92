"""How two members connect when the event loop of either is too slow for the ordinary limits of a handshake.

The accepting node cannot tell a slow member from a stranger before it has authenticated, so it cannot wait longer for
it. The dialling node can: it knows that it has dialled a member. So it is always the dialler that waits:

* If the peer is slow, a dial connects and gets no answer in time. The next one waits as long as a loop may be blocked.
* If the dialler is slow, the peer cuts it off. That peer then dials the members at the address which it has cut off,
  and waits for them. A stranger gains nothing by this, except that members connect to each other.

For the second case the peer's links must learn of the dial, and they do only if its preamble arrives in time. So after
a sign of slowness, the membership thread makes the TCP connection and sends the preamble.
"""

import asyncio
import contextlib
import functools
import ipaddress
import socket
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass

from ringcast.security.channels import LINKS

from ...discovery.member import Member
from ...discovery.transport.address import split_address
from ...discovery.transport.handshake_timer import TICKS, HandshakeTimer
from ...discovery.transport.preamble import preamble
from ...discovery.transport.sockets import UNREAD_SECONDS, connected, fail_fast, probe_often

CallInThread = Callable[[Callable[[], None]], None]
"""Has a function called on another thread's event loop."""


class DialTimeout:
    """The time limit of one dial, which each step of its handshake gets anew: connecting, TLS, and the hellos.

    Attributes:
        was_too_slow: Whether the dial has connected and then timed out, or this node's own loop was late during it.
            Known once the dial has ended.
    """

    def __init__(self, seconds: float, *, waits_for_busy_peer: bool) -> None:
        """Allow `seconds` for each step. If it `waits_for_busy_peer`, the steps after connecting get far longer."""
        self.was_too_slow = False
        self._seconds = seconds
        self._waits_for_busy_peer = waits_for_busy_peer
        self._timer: HandshakeTimer | None = None
        self._socket: socket.socket | None = None

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Run a dial under this limit, and raise `TimeoutError` in it when a step has taken too long."""
        scope = asyncio.timeout(None)
        timer = self._timer = HandshakeTimer(self._seconds, lambda: scope.reschedule(0.0))  # a time in the past
        try:
            async with scope:
                yield
        finally:
            timer.cancel()
            peer_was_slow = scope.expired() and self._socket is not None
            # The timer counts its limit in `TICKS` steps. This loop was late if it has lost more than one of them.
            self.was_too_slow = peer_was_slow or timer.own_delay > self._seconds / TICKS

    def connected(self, sock: socket.socket) -> None:
        """Record that the TCP connection is made. During a long wait, have the kernel notice if its path breaks."""
        self._socket = sock
        self.step_done()
        if self._waits_for_busy_peer:
            probe_often(sock)
        else:
            fail_fast(sock)

    def step_done(self) -> None:
        """Start the time of the next step."""
        assert self._timer is not None, "the dial is running"
        # `UNREAD_SECONDS` is the longest that a busy peer may go without reading.
        self._timer.restart(max(self._seconds, UNREAD_SECONDS) if self._waits_for_busy_peer else self._seconds)

    def handshake_done(self) -> None:
        """Give the socket the ordinary limits of a link's connection."""
        if self._waits_for_busy_peer and self._socket is not None:
            fail_fast(self._socket)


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
    advertised_ip = _canonical_ip(advertised)
    return advertised_ip is None or advertised_ip == _canonical_ip(host)


# Cached, because each stranger that is cut off has the addresses of all unconnected members compared.
@functools.lru_cache(maxsize=4096)
def _canonical_ip(host: str) -> bytes | None:
    """Return the bytes of an IP address, which are the same for all its spellings; None for a DNS name.

    A zone such as ``%eth0`` is left out, because each machine has its own name for it.
    """
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return None
    if isinstance(ip, ipaddress.IPv6Address) and ip.ipv4_mapped is not None:
        return ip.ipv4_mapped.packed
    return ip.packed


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

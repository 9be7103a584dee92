"""Simulated TCP as programs observe it: ordering, flow control and connection teardown.

A connection has an `End` in each machine's kernel and a `Flow` in each direction. Segments arrive in order. A segment
that is lost or meets a cut path is retransmitted with exponential backoff, and delays all later segments. A flow holds
at most `WINDOW` unread bytes.

Connections end as on Linux:

    FIN      the program closed the socket, exited or was killed, with no unread data
    RST      the same with unread data; or a segment arrived for an unknown connection
    timeout  data or keepalive probes were not acknowledged for TCP_USER_TIMEOUT

A machine that loses power sends nothing. After booting it answers segments of old connections with RST.
"""

import errno
import socket
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from .network import RESEND, RESEND_MAX, Network

if TYPE_CHECKING:
    from .machine import Machine
    from .world import World

WINDOW = 256 * 1024
"""The most bytes that can be in flight or unread in one direction."""

USER_TIMEOUT = 924.6
"""Seconds after which Linux gives up if a program sets no TCP_USER_TIMEOUT."""

IDLE = 30.0
"""Seconds between keepalive probes, if a program sets no TCP_KEEPIDLE."""

ANSWER_TIMEOUT = 9.0
"""Seconds of unanswered keepalive probes that end a connection, if a program sets no TCP_USER_TIMEOUT."""


class End:
    """The kernel's state for one end of a connection.

    Attributes:
        machine: The local machine.
        local: The local address.
        remote: The peer's address.
        error: The error that broke the connection, if any.
        is_closed: Whether the program has closed the socket or has ended.
        unread_bytes: The number of bytes in the receive buffer.
        on_change: Called when data, EOF or an error arrives.
        on_room: Called when the send window has room again.
    """

    def __init__(self, machine: Machine, local: tuple[str, int], remote: tuple[str, int]) -> None:
        """Create an unconnected end; `join` connects two ends."""
        self.machine = machine
        self.local = local
        self.remote = remote
        self.error: OSError | None = None
        self.is_closed = False
        self.on_change: Callable[[], None] = _nothing
        self.on_room: Callable[[], None] = _nothing
        self.user_timeout = USER_TIMEOUT
        self.idle = IDLE
        self._unanswered_since: float | None = None
        self.is_ended = False
        self._unread: deque[bytes] = deque()
        self.unread_bytes = 0
        self._boot = machine.boots
        self.out: Flow
        self.into: Flow

    @property
    def is_alive(self) -> bool:
        """Whether the kernel still knows the connection."""
        return self.machine.is_on and self._boot == self.machine.boots and self.error is None

    # ---- for the program ---------------------------------------------------------------------------

    def read(self, count: int) -> bytes:
        """Read up to `count` bytes; return empty bytes at EOF.

        Raises:
            BlockingIOError: If no data has arrived.
            OSError: If the connection is broken.
        """
        unread = self._unread
        if not unread:
            if self.error is not None:
                raise self.error
            if self.is_ended:
                return b""
            raise BlockingIOError(errno.EAGAIN, "nothing has come")
        if len(unread) == 1 and len(unread[0]) <= count:
            data = unread.popleft()
        else:
            parts: list[bytes] = []
            left = count
            while unread and left:
                part = unread.popleft()
                if len(part) > left:
                    unread.appendleft(part[left:])
                    part = part[:left]
                parts.append(part)
                left -= len(part)
            data = b"".join(parts)
        self.unread_bytes -= len(data)
        self.into.has_been_read()
        return data

    @property
    def is_readable(self) -> bool:
        """Whether `read` would return or raise something else than BlockingIOError."""
        return bool(self._unread) or self.is_ended or self.error is not None

    def write(self, data: bytes, lead: float) -> int:
        """Send as much as there is room for; return how many bytes that is.

        Raises:
            OSError: If the connection is broken.
        """
        if self.error is not None:
            raise self.error
        return self.out.take(data, lead)

    def finish(self, lead: float) -> None:
        """Shut down the sending direction."""
        if self.error is None:
            self.out.finish(lead)

    def close(self, lead: float) -> None:
        """Close this end: send RST if data is unread, otherwise FIN."""
        if self.is_closed:
            return
        self.is_closed = True
        self.on_change = self.on_room = _nothing
        if self.error is not None or not self.is_alive:
            return
        if self._unread:
            self.reset_other()
            self.error = ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        else:
            self.finish(lead)

    def keep_alive(self) -> None:
        """Schedule the next keepalive probe."""
        self.machine.network.world.later(self.idle, self._probe)

    # ---- for the flows -----------------------------------------------------------------------------

    def arrived(self, data: bytes | None) -> None:
        """Receive the next segment; None is a FIN."""
        if data is None:
            self.is_ended = True
        elif self.is_closed:
            self.reset_other()
            return
        else:
            self._unread.append(data)
            self.unread_bytes += len(data)
        self.on_change()

    def reset_other(self) -> None:
        """Send RST to the peer."""
        other = self.out.target
        self.machine.network.after_a_packet(self.local[0], self.remote[0], other.was_reset)

    def was_reset(self) -> None:
        """Handle RST from the peer."""
        self.fail(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))

    def fail(self, error: OSError) -> None:
        """Break the connection with `error` and wake the reader and the writer."""
        if self.is_alive:
            self.error = error
            self.on_change()
            self.on_room()

    def timed_out(self) -> None:
        """Break the connection with ETIMEDOUT."""
        self.fail(TimeoutError(errno.ETIMEDOUT, "Connection timed out"))

    def _probe(self) -> None:
        if not self.is_alive or self.is_closed:
            return
        network = self.machine.network
        here = self.local[0]
        there = self.remote[0]
        if not (network.is_open(here, there) and network.is_open(there, here)):
            self._stay_unanswered(network.world)
        elif not self.out.target.is_alive:
            self.was_reset()
        else:
            self._unanswered_since = None
            self.keep_alive()

    def _stay_unanswered(self, world: World) -> None:
        if self._unanswered_since is None:
            self._unanswered_since = world.now
        limit = ANSWER_TIMEOUT if self.user_timeout == USER_TIMEOUT else self.user_timeout
        left = self._unanswered_since + limit - world.now
        if left <= 1e-9:
            self.timed_out()
        else:
            world.later(min(self.idle, left), self._probe)


class Flow:
    """One direction of a connection: segments that arrive in order."""

    def __init__(self, network: Network, source: End, target: End) -> None:
        """Create the flow from `source` to `target`."""
        self.source = source
        self.target = target
        self._network = network
        self._in_flight: deque[tuple[float, bytes | None]] = deque()
        self._in_flight_bytes = 0
        self._last = 0.0
        self._is_finished = False
        self._wants_room = False
        self._unacked_since: float | None = None
        self._pause = RESEND
        self._where = f"{source.local[0]}>{target.local[0]}"

    def take(self, data: bytes, lead: float) -> int:
        """Send as much as the window has room for."""
        room = WINDOW - self._in_flight_bytes - self.target.unread_bytes
        if room <= 0:
            self._wants_room = True
            return 0
        if len(data) > room:
            self._wants_room = True
            data = data[:room]
        self._send(bytes(data), lead)
        return len(data)

    def finish(self, lead: float) -> None:
        """Send FIN."""
        if not self._is_finished:
            self._is_finished = True
            self._send(None, lead)

    def has_been_read(self) -> None:
        """Send a window update if the sender is blocked and half the window is free."""
        if self._wants_room and self.target.unread_bytes + self._in_flight_bytes <= WINDOW // 2:
            self._wants_room = False
            source = self.source
            seconds = self._network.time_of(self.target.local[0], source.local[0], is_resent=True)
            self._network.world.later(seconds or 0.0, lambda: source.on_room())

    def _send(self, data: bytes | None, lead: float) -> None:
        network = self._network
        world = self._network.world
        network.segments += 1
        seconds = network.time_of(self.source.local[0], self.target.local[0], is_resent=True)
        when = world.now + lead + (seconds or 0.0)
        if when < self._last:
            when = self._last  # segments arrive in order
        self._last = when
        self._in_flight.append((when, data))
        if data is not None:
            self._in_flight_bytes += len(data)
        world.later(when - world.now, self._arrive)

    def _arrive(self) -> None:
        if self._unacked_since is None:
            self._deliver()

    def _deliver(self) -> None:
        """Deliver the segments that are due; retransmit later if the path is cut in either direction."""
        network = self._network
        world = self._network.world
        here = self.source.local[0]
        there = self.target.local[0]
        if not self._in_flight or not self.source.is_alive:
            self._unacked_since = None
            return
        if not network.is_open(here, there):
            self._wait()
            return
        while self._in_flight and self._in_flight[0][0] <= world.now:
            _, data = self._in_flight.popleft()
            if not self.target.is_alive:
                if self.target.machine.is_on and data is not None:
                    network.after_a_packet(there, here, self.source.was_reset)
                continue
            if data is not None:
                self._in_flight_bytes -= len(data)
                world.trace.arrived(world.now, self._where, data if len(data) < 2048 else data[:2048])
            self.target.arrived(data)
        if network.is_open(there, here):
            self._unacked_since = None
            self._pause = RESEND
        else:
            self._wait()

    def _wait(self) -> None:
        """Schedule a retransmission."""
        world = self._network.world
        if self._unacked_since is None:
            self._unacked_since = world.now
            world.later(self.source.user_timeout, self._give_up)
        world.later(self._pause, self._try_again)
        self._pause = min(self._pause * 2, RESEND_MAX)

    def _try_again(self) -> None:
        if self._unacked_since is None:
            return
        network = self._network
        here = self.source.local[0]
        there = self.target.local[0]
        if not self._in_flight:  # delivered but not acknowledged
            if network.is_open(here, there) and network.is_open(there, here):
                self._unacked_since = None
                self._pause = RESEND
            elif self.source.is_alive:
                self._wait()
            return
        self._deliver()

    def _give_up(self) -> None:
        since = self._unacked_since
        if since is not None and self._network.world.now - since >= self.source.user_timeout - 1e-9:
            self.source.timed_out()


def join(one: End, other: End) -> None:
    """Connect two ends."""
    network = one.machine.network
    one.out = other.into = Flow(network, one, other)
    other.out = one.into = Flow(network, other, one)


def refused() -> ConnectionRefusedError:
    """Return the error for connecting to a port without a listener."""
    return ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")


def option_value(name: str, level: int, option: int, value: object) -> int | None:
    """Return `value` if the `setsockopt` arguments set the TCP option `name`, otherwise None."""
    is_it = level == socket.IPPROTO_TCP and option == getattr(socket, name, -1)
    return value if is_it and isinstance(value, int) else None


def _nothing() -> None:
    """Do nothing; the default callback."""

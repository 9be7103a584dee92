"""Simulated sockets, the substitute for `socket.socket`.

They are always non-blocking and implement only the methods that the runtime calls. `watch` implements a loop's
level-triggered `add_reader`.
"""

import errno
import socket
from asyncio import Future
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Self

from . import tcp
from .network import SYN_TIMEOUT, SYN_TRIES

if TYPE_CHECKING:
    from .loop import VirtualLoop
    from .machine import Process

RECEIVE_BYTES = 212_992
"""The size of a UDP receive buffer. Datagrams that do not fit are dropped, as on Linux."""

Address = tuple[str, int]


class VirtualSocket:
    """The base class of UDP and TCP sockets.

    Attributes:
        process: The process that owns the socket.
        family: The address family.
        type: SOCK_DGRAM or SOCK_STREAM.
        is_closed: Whether the socket was closed or its process has ended.
    """

    def __init__(self, process: Process, family: int, kind: int) -> None:
        self.process = process
        self.machine = process.machine
        self.family = family
        self.type = kind
        self.is_closed = False
        self.local: Address = ("0.0.0.0", 0)
        self._watcher: tuple[VirtualLoop, Callable[..., Any], tuple[Any, ...]] | None = None
        self._is_called = False
        self._number = process.take_descriptor(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        """Return the file descriptor, or -1 once closed."""
        return -1 if self.is_closed else self._number

    def setblocking(self, flag: bool) -> None:
        """Do nothing: simulated sockets never block."""

    def setsockopt(self, level: int, option: int, value: Any) -> None:
        """Ignore the option; only `StreamSocket` simulates options."""

    def getsockname(self) -> Address:
        """Return the local address."""
        return self.local

    def bind(self, address: Address) -> None:
        """Bind the socket to a local address.

        Raises:
            OSError: If the address is in use or belongs to another machine.
        """
        self._check_open()
        host = str(address[0])
        port = int(address[1])
        if host not in (self.machine.ip, "0.0.0.0", "127.0.0.1"):
            raise OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address")
        self.local = (self.machine.ip if host != "0.0.0.0" else host, self.machine.take_port(self, port))

    def close(self) -> None:
        """Close the socket and release its port."""
        if not self.is_closed:
            self.unwatch()
            self.is_closed = True
            self.process.drop_descriptor(self._number)
            self.machine.drop_port(self)
            self._on_close()

    @property
    def is_readable(self) -> bool:
        """Whether a read would complete without blocking."""
        raise NotImplementedError

    def recv(self, count: int) -> bytes:
        """Receive up to `count` bytes."""
        raise NotImplementedError

    def watch(self, loop: VirtualLoop, callback: Callable[..., Any], args: tuple[Any, ...]) -> None:
        """Run `callback` on `loop` whenever the socket is readable."""
        self._check_open()
        self._watcher = (loop, callback, args)
        self.notify()

    def unwatch(self) -> bool:
        """Remove the read callback; return whether there was one."""
        watched = self._watcher is not None
        self._watcher = None
        return watched

    def notify(self) -> None:
        """Schedule the read callback if the socket is readable."""
        watcher = self._watcher
        if watcher is not None and not self._is_called and self.is_readable:
            self._is_called = True
            watcher[0].call_soon(self._call)

    def _call(self) -> None:
        self._is_called = False
        watcher = self._watcher
        if watcher is None or not self.is_readable:
            return
        watcher[1](*watcher[2])
        self.notify()

    def _on_close(self) -> None:
        """Release a subclass's resources."""

    def _check_open(self) -> None:
        if self.is_closed:
            raise OSError(errno.EBADF, "Bad file descriptor")

    def _lead(self) -> float:
        current = self.machine.world.current
        return 0.0 if current is None else current.lead


class DatagramSocket(VirtualSocket):
    """A UDP socket."""

    def __init__(self, process: Process, family: int, kind: int) -> None:
        super().__init__(process, family, kind)
        self._received: deque[tuple[bytes, Address]] = deque()
        self._received_bytes = 0

    @property
    def is_readable(self) -> bool:
        """Whether a datagram waits."""
        return bool(self._received)

    def connect(self, address: Address) -> None:
        """Choose the local address for reaching `address`, without sending anything."""
        self.local = (self.machine.ip, self.local[1])

    def sendto(self, data: bytes, address: Address) -> int:
        """Send a datagram."""
        self._check_open()
        source = (self.machine.ip, self.local[1])
        self.machine.network.send_datagram(data, source, (str(address[0]), int(address[1])), self._lead())
        return len(data)

    def receive(self, data: bytes, source: Address) -> None:
        """Buffer a datagram from the network, or drop it if the buffer is full."""
        if self._received_bytes + len(data) <= RECEIVE_BYTES:
            self._received.append((data, source))
            self._received_bytes += len(data)
            self.notify()

    def recvfrom(self, count: int) -> tuple[bytes, Address]:
        """Return the next datagram, cut to `count` bytes, and where it came from."""
        self._check_open()
        if not self._received:
            raise BlockingIOError(errno.EAGAIN, "no datagram has come")
        data, source = self._received.popleft()
        self._received_bytes -= len(data)
        return data[:count], source

    def recv(self, count: int) -> bytes:
        """Return the next datagram."""
        return self.recvfrom(count)[0]


class StreamSocket(VirtualSocket):
    """A TCP socket: one that listens, or one end of a connection."""

    def __init__(self, process: Process, family: int, kind: int) -> None:
        super().__init__(process, family, kind)
        self.end: tcp.End | None = None
        self.backlog = 0
        self._waiting: deque[tcp.End] = deque()
        self._user_timeout = tcp.USER_TIMEOUT
        self._idle = tcp.IDLE
        self._keeps_alive = False

    def setsockopt(self, level: int, option: int, value: Any) -> None:
        """Apply TCP_USER_TIMEOUT, TCP_KEEPIDLE or SO_KEEPALIVE; ignore other options."""
        if (milliseconds := tcp.option_value("TCP_USER_TIMEOUT", level, option, value)) is not None:
            self._user_timeout = milliseconds / 1000
        elif (seconds := tcp.option_value("TCP_KEEPIDLE", level, option, value)) is not None:
            self._idle = float(seconds)
        if self.end is not None:
            self.end.user_timeout = self._user_timeout
            self.end.idle = self._idle
        if (level, option) == (socket.SOL_SOCKET, socket.SO_KEEPALIVE):
            if value and not self._keeps_alive and self.end is not None:
                self.end.keep_alive()
            self._keeps_alive = bool(value)

    @property
    def is_readable(self) -> bool:
        """Whether a connection, data, EOF or an error is pending."""
        return bool(self._waiting) if self.end is None else self.end.is_readable

    def listen(self, backlog: int) -> None:
        """Start listening for connections."""
        self.backlog = backlog

    @property
    def is_listening(self) -> bool:
        """Whether the socket is listening."""
        return self.backlog > 0 and not self.is_closed

    def offer(self, end: tcp.End) -> bool:
        """Queue an incoming connection; return False if the backlog is full."""
        if len(self._waiting) >= self.backlog:
            return False
        self._waiting.append(end)
        self.notify()
        return True

    def accept(self) -> tuple[StreamSocket, Address]:
        """Return the next connection and where it comes from."""
        self._check_open()
        if not self._waiting:
            raise BlockingIOError(errno.EAGAIN, "no connection has come")
        end = self._waiting.popleft()
        accepted = StreamSocket(self.process, self.family, self.type)
        accepted.local = end.local
        accepted.attach(end)
        return accepted, end.remote

    def attach(self, end: tcp.End) -> None:
        """Attach the socket to one end of a connection."""
        self.end = end
        end.on_change = self.notify
        end.user_timeout = self._user_timeout
        end.idle = self._idle
        if self._keeps_alive:
            end.keep_alive()
        self.notify()

    def connect(self, address: Address, connected: Future[None]) -> None:
        """Start connecting; `connected` receives the result or the error."""
        self._check_open()
        if self.local[1] == 0:
            self.local = (self.machine.ip, self.machine.take_port(self, 0))
        self._send_syn(address, connected, 0)

    def _send_syn(self, address: Address, connected: Future[None], tries: int) -> None:
        """Send a SYN, and retransmit it if no reply arrives."""
        network = self.machine.network
        here = self.machine.ip
        there = address[0]

        def is_wanted() -> bool:
            return not self.is_closed and self.end is None and not connected.done()

        def asked() -> None:
            if not (is_wanted() and network.is_open(there, here) and network.may_dial(here, there)):
                return
            listener = network.machines[there].listener(address[1])
            if listener is None:
                network.after_a_packet(there, here, refused)
                return
            mine = tcp.End(self.machine, self.local, address)
            its = tcp.End(listener.machine, address, self.local)
            tcp.join(mine, its)
            if listener.offer(its):
                network.after_a_packet(there, here, lambda: answered(mine))

        def refused() -> None:
            if is_wanted():
                connected.set_exception(tcp.refused())

        def answered(mine: tcp.End) -> None:
            if is_wanted():
                self.attach(mine)
                connected.set_result(None)
            else:
                mine.close(0.0)

        def again() -> None:
            if not is_wanted():
                return
            if tries + 1 >= SYN_TRIES:
                connected.set_exception(TimeoutError(errno.ETIMEDOUT, "Connection timed out"))
            else:
                self._send_syn(address, connected, tries + 1)

        lead = self._lead() if tries == 0 else 0.0
        if lead:
            self.machine.world.later(lead, lambda: network.after_a_packet(here, there, asked))
        else:
            network.after_a_packet(here, there, asked)
        self.machine.world.later(lead + SYN_TIMEOUT * 2**tries, again)

    def recv(self, count: int) -> bytes:
        """Receive up to `count` bytes; return empty bytes at EOF."""
        self._check_open()
        if self.end is None:
            raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")
        return self.end.read(count)

    def send(self, data: bytes) -> int:
        """Send a few bytes, which must fit into the send buffer."""
        self._check_open()
        if self.end is None:
            raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")
        self.end.write(data, self._lead())
        return len(data)

    def getpeername(self) -> Address:
        """Return the other end's address."""
        if self.end is None:
            raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")
        return self.end.remote

    def _on_close(self) -> None:
        if self.end is not None:
            self.end.close(self._lead())
        for end in self._waiting:
            end.is_closed = True
            end.reset_other()
            end.error = ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        self._waiting.clear()

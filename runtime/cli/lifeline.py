"""`Lifeline`: a worker's end of the socket to its supervisor; see `workers`. Each message is a line of JSON.

The supervisor writes only one, the `Greeting`. Each of the worker's has one of these keys:

    is_ready      its node has joined
    is_exiting    its node has left
    systemd       the lines of a notification, which the supervisor relays
    note          what the worker's successor is to know, however the worker ends
"""

import contextlib
import json
import socket
import threading
from typing import Any, TypedDict

from ringcast.system.lifelines import until_closed

SEND_TIMEOUT = 1.0

GREETING_TIMEOUT = 5.0
"""A supervisor of 0.12, which may outlive an upgrade of the package, sends no greeting. Until 0.14."""


class Predecessor(TypedDict):
    """The worker that a new one replaces: its last note, its exit code, and for how many seconds it was ready."""

    note: dict[str, Any]
    exit_code: int
    seconds: float


class Greeting(TypedDict, total=False):
    """What a new worker is told. `watchdog` is there only under systemd, and has its timeout in seconds, or 0."""

    watchdog: float
    predecessor: Predecessor


def as_line(message: object) -> bytes:
    """Encode a message."""
    return json.dumps(message).encode() + b"\n"


class Lifeline:
    """Lives as long as the worker's command."""

    def __init__(self, connection: socket.socket) -> None:
        """Take over a socket, and wait for the greeting. That is empty if the supervisor has ended already."""
        self.greeting: Greeting = {}
        connection.settimeout(GREETING_TIMEOUT)
        with contextlib.suppress(OSError, ValueError), connection.makefile("rb") as lines:
            self.greeting = json.loads(lines.readline())
        self._connection = connection
        self._sender = connection.dup()  # It has a timeout, which the event loop does not allow.
        self._sender.settimeout(SEND_TIMEOUT)
        self._sending = threading.Lock()

    def send(self, **message: object) -> None:
        """Send a message, from any thread."""
        with self._sending, contextlib.suppress(OSError):  # The supervisor has exited, which stops the node.
            self._sender.sendall(as_line(message))

    async def until_closed(self) -> None:
        """Wait until the supervisor has ended, or wants this worker to."""
        await until_closed(self._connection)

    def close(self) -> None:
        """Close the socket."""
        self._sender.close()
        self._connection.close()

"""`MemoryGuard`: a worker's end of its memory limit on Linux. `memory_watcher` is the end in its server.

The worker cannot watch itself, because a call into C may hold the interpreter lock while it fills the memory. So the
server measures it, and they have a socket for that. The worker sends its limit as digits before it runs the
application's code, and `PAUSE` afterwards. The server sends `BEYOND` or `WITHIN` whenever the worker crosses the limit,
and repeats a signal in between. The signal's handler takes the message, so each crossing raises only one error.

The node does not measure either, because its loop can be busy. The cost is that no allocation is ever refused, so a job
cannot catch the error of a single huge one.

Rejected: `RLIMIT_DATA`, which counts reserved addresses. Under it, small jobs crash or hang in common libraries, also
if it moves with each measurement. Only killing, which runs no `finally`. A cgroup for each process, which containers
may not create.
"""

import atexit
import contextlib
import os
import signal
import socket
import sys
from collections.abc import Callable
from types import FrameType

from ..interpreter.frames import module_of, package_of

PAUSE = b"p"
BEYOND = b"b"
WITHIN = b"w"

_descriptor = -1


def keep_memory_channel(descriptor: int) -> None:
    """In a new worker, keep the socket to the server, for a later `MemoryGuard`."""
    global _descriptor
    _descriptor = descriptor


class MemoryGuard:
    """Raises an error in the main thread when this worker and its descendants pass a limit of `size` bytes.

    Attributes:
        has_raised: Whether it has done so since the latest `watch`.
    """

    def __init__(self, size: int, make_error: Callable[[], MemoryError], safe_module: str) -> None:
        """It raises in no module of ringcast but `safe_module`, which must expect an exception at any line."""
        self.size = size
        self.has_raised = False
        self._make_error = make_error
        self._safe_module = safe_module
        self._pid = os.getpid()
        self._is_watched = False
        self._channel = socket.socket(fileno=_descriptor)
        self._channel.setblocking(True)  # whatever `socket.setdefaulttimeout` says
        atexit.register(self._channel.close)
        if sys.platform == "linux":
            signal.signal(signal.SIGURG, self._on_signal)  # This one does no harm to a job that resets its handler.

    def watch(self) -> None:
        """Begin to run the application's code."""
        self.has_raised = False
        self._send(b"%d" % self.size)
        self._is_watched = True

    def pause(self) -> None:
        """Raise no error until the next `watch`. The server measures less often meanwhile, but still kills."""
        if self._is_watched:
            self._is_watched = False
            self._send(PAUSE)

    def _send(self, message: bytes) -> None:
        if os.getpid() == self._pid:  # A fork has inherited the socket.
            with contextlib.suppress(ConnectionError):  # The server has ended, and this process is about to.
                self._channel.send(message)

    def _on_signal(self, _number: int, frame: FrameType | None) -> None:
        if not self._is_watched or frame is None or os.getpid() != self._pid:
            return
        if package_of(frame) == "ringcast" and module_of(frame) != self._safe_module:
            return  # An exception could cut a message to the node short. The server repeats its signal.
        if self._latest_message() == BEYOND:
            self.has_raised = True  # Keeping the error itself would keep the job's data, through its frames.
            raise self._make_error()

    def _latest_message(self) -> bytes:
        """Take all of the server's messages. This calls no other Python code, in which a further signal could raise."""
        latest = b""
        if sys.platform != "linux":
            return latest
        try:
            while message := self._channel.recv(1, socket.MSG_DONTWAIT):
                latest = message
        except BlockingIOError:
            pass
        return latest

"""Writes log lines to stderr, and drops those that cannot be written.

The process's own stderr is written without Python's buffer. A line left in that buffer would fail again at exit, and
turn the exit code into 120.
"""

import contextlib
import sys
import threading

from ringcast.system.terminal import CAN_WRITE_WITHOUT_BLOCKING, write_some

PIPE_TIMEOUT = 0.25
"""Seconds to wait for the reader of a full pipe; well below the length of a lease."""


class StderrLogger:
    """The end of ringcast's structlog pipeline. It never raises, and waits only once for a reader that has stalled."""

    def __init__(self) -> None:
        """Create the logger. `sys.stderr` is looked up for each line, because programs replace it."""
        self.forked()
        self._is_stalled = False
        self._is_mid_line = False

    def forked(self) -> None:
        """Replace the lock, which a thread of the parent process may have held."""
        self._lock = threading.RLock()

    def msg(self, line: str) -> None:
        """Write one line."""
        stream = sys.stderr
        is_own = stream is sys.__stderr__ and CAN_WRITE_WITHOUT_BLOCKING
        with self._lock, contextlib.suppress(OSError, ValueError, AttributeError):  # broken, closed, or None
            if is_own:
                self._write(stream.fileno(), f"{line}\n".encode(stream.encoding, "backslashreplace"))
            else:
                stream.write(f"{line}\n")
                stream.flush()

    debug = info = warning = error = critical = msg

    def _write(self, descriptor: int, data: bytes) -> None:
        if self._is_mid_line:
            data = b"\n" + data
        while data:
            written = write_some(descriptor, data, 0 if self._is_stalled else PIPE_TIMEOUT)
            self._is_stalled = not written
            if self._is_stalled:
                return
            data = data[written:]
            self._is_mid_line = bool(data)

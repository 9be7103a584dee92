"""`NodeStream`: writes the bytes that workers print to the node's own standard output or error.

It never blocks the event loop. While a stream's reader is behind, the workers that print wait, as they would if they
wrote to it themselves.
"""

import asyncio
import sys
from collections import deque
from collections.abc import Callable

from ringcast.system.terminal import WRITE_BYTES, write_some

BACKLOG_BYTES_MAX = 8 << 20
"""Beyond this, output is dropped. Only what ended workers have left behind can add up to it."""

RETRY_SECONDS = 0.005
LONGEST_RETRY_SECONDS = 0.2


class NodeStream:
    """One stream's output that has yet to be written, in its order.

    Attributes:
        backlog_bytes: Its size.
    """

    def __init__(self, *, is_error: bool) -> None:
        self.backlog_bytes = 0
        self._is_error = is_error
        self._backlog = deque[bytes]()
        self._waiting: dict[Callable[[], None], None] = {}
        self._timer: asyncio.TimerHandle | None = None

    def write(self, data: bytes) -> None:
        """Write now or later."""
        if self.backlog_bytes < BACKLOG_BYTES_MAX:
            self._backlog.append(data)
            self.backlog_bytes += len(data)
        if self._timer is None:
            self._write_backlog(RETRY_SECONDS)

    def when_written(self, callback: Callable[[], None]) -> None:
        """Call a function once, when the present backlog is gone."""
        self._waiting[callback] = None

    async def close(self, seconds: float) -> None:
        """Wait this long at most for the backlog, and drop the rest."""
        if self.backlog_bytes:
            written = asyncio.get_running_loop().create_future()
            self.when_written(lambda: written.set_result(None))
            await asyncio.wait([written], timeout=seconds)
        if self._timer is not None:
            self._timer.cancel()
        self._waiting.clear()

    def _write_backlog(self, pause: float) -> None:
        self._timer = None
        while self._backlog:
            data = self._backlog.popleft()
            written = _write(data, is_error=self._is_error)
            self.backlog_bytes -= written
            if written < len(data):
                self._backlog.appendleft(data[written:])
                pause = RETRY_SECONDS if written else min(2 * pause, LONGEST_RETRY_SECONDS)
                self._timer = asyncio.get_running_loop().call_later(pause, self._write_backlog, pause)
                return
        waiting = self._waiting
        self._waiting = {}
        for callback in waiting:
            callback()


def _write(data: bytes, *, is_error: bool) -> int:
    """Write as much as there is room for, and return how many bytes are dealt with."""
    stream = sys.__stderr__ if is_error else sys.__stdout__
    if stream is None:
        return len(data)
    done = 0
    try:
        while done < len(data):
            piece = data[done : done + WRITE_BYTES]
            piece = piece[: piece.rfind(b"\n") + 1] or piece  # Whole lines, in case another's come in between.
            written = write_some(stream.fileno(), piece, 0)
            if not written:
                break
            done += written
    except BlockingIOError:
        return done
    except OSError, ValueError:  # The stream is broken or closed.
        return len(data)
    return done

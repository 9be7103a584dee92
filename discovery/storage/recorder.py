"""Writes voter records in order on a worker thread, so that a slow disk delays only votes.

The disk may be temporarily full, read-only or missing. If a write fails, the messages that depend on it are dropped,
and the protocol continues from the last record written. Peers repeat their requests, so the vote is retried as long as
it is needed. The driver also retries the write, so that the disk catches up.

After a failed sync the disk may hold either record, and a second sync of the same pages may succeed although they are
lost. Each attempt therefore writes a new file, and counts only if write, sync and rename all succeed. If a failed write
reaches the disk anyway, no harm is done: a vote that is stored but not sent is equivalent to a vote lost in the
network.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from typing import Any

from ..messages.effects import Record, Send
from .archive import Archive
from .disk import HANG_SECONDS, NO_ANSWER


@dataclass(eq=False)
class Recorder:
    """Persists one voter's records, and holds messages back until their record is durable."""

    _archive: Archive
    _spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    """Starts tasks and owns them. A failed task stops the node."""
    _on_written: Callable[[Iterable[Send]], None]
    """Called after a write, with the messages that waited for it."""
    _on_failed: Callable[[Record | None, OSError], None]
    """Called after a failed write, with the last record written and the error."""
    _written: Record | None = None
    """The record that is currently on disk."""
    fault: str | None = None
    """Why the last write has failed, or that the current one hangs; None while the disk works."""
    on_hang: Callable[[], None] = lambda: None
    """Called when a write has taken `HANG_SECONDS`."""
    _record: Record | None = None
    _waiting: list[Send] = field(default_factory=list[Send])
    _is_writing: bool = False

    def write(self, record: Record, then: Iterable[Send]) -> None:
        """Queue the record and the messages that wait for it. It replaces a record whose write has not started."""
        self._record = record
        self._waiting += then
        if not self._is_writing:
            self._is_writing = True
            self._spawn(self._write())

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        while (record := self._record) is not None:
            then = self._waiting
            self._waiting = []
            self._record = None
            hang_timer = loop.call_later(HANG_SECONDS, self._report_hang)
            try:
                await loop.run_in_executor(None, self._archive.save, record)
            except OSError as error:
                # Anything queued meanwhile depends on the record that was not written.
                self._waiting = []
                self._record = None
                self.fault = error.strerror or str(error)
                self._on_failed(self._written, error)
            else:
                self._written = record
                self.fault = None
                self._on_written(then)
            finally:
                hang_timer.cancel()
        self._is_writing = False

    def _report_hang(self) -> None:
        self.fault = NO_ANSWER
        self.on_hang()

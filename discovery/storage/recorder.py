"""Writing the voter's record beside the loop, in order, so that a slow disk delays votes and nothing else.

A disk may be full, read-only or gone for a while. What could not be written was not said, and is not said later: the
cores are told what the disk holds, and go on from there. The others ask again, so a vote is tried anew as often as
somebody wants it; and the record is, so that the disk catches up when it can.

After a sync that failed nobody knows which of the two records the disk holds, and a second sync of the same pages may
succeed although they are lost. So nothing is synced twice: the next attempt writes a new file, and only what was
written, synced and named without a fault counts. If the newer record is there all the same, nothing is wrong: it holds
a vote that was not cast, and a voter that comes back with one is as good as one whose last word was lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from ..messages.effects import Record, Send
from .archive import Archive

__all__ = ["Recorder"]


class Recorder:
    """The pen of one voter."""

    def __init__(
        self,
        archive: Archive,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        on_written: Callable[[Iterable[Send]], None],
        on_failed: Callable[[Record | None, OSError], None],
        written: Record | None = None,
    ) -> None:
        """Write into this archive.

        Args:
            archive: Where the record is kept.
            spawn: Starts tasks and owns them; that one fails ends the node.
            on_written: Takes what had to wait for a record.
            on_failed: Is told that nothing could be written, which record was the last, and why.
            written: The record that is on disk.
        """
        self._archive = archive
        self._spawn = spawn
        self._on_written = on_written
        self._on_failed = on_failed
        self._written = written
        self._record: Record | None = None
        self._waiting: list[Send] = []
        self._is_writing = False

    def write(self, record: Record, then: Iterable[Send]) -> None:
        """Write the record; one that has not been begun gives way to it."""
        self._record = record
        self._waiting += then
        if not self._is_writing:
            self._is_writing = True
            self._spawn(self._write())

    async def _write(self) -> None:
        loop = asyncio.get_running_loop()
        while (record := self._record) is not None:
            then, self._waiting, self._record = self._waiting, [], None
            try:
                await loop.run_in_executor(None, self._archive.save, record)
            except OSError as error:
                # What waits by now rests on what was not written.
                self._waiting, self._record = [], None
                self._on_failed(self._written, error)
            else:
                self._written = record
                self._on_written(then)
        self._is_writing = False

"""`StackReader`: finds the line that a worker process is running; see `system.inspection`."""

import asyncio
import os
from collections.abc import Sequence

from ringcast._timing.clock import monotonic
from ringcast.system.code_origins import CodeOrigin, origin_of
from ringcast.system.inspection import Frame, InspectionArea, have_taken_turns, thread_times
from ringcast.system.processes import Child

from .worker_main import POSITIONS_BYTES

ANSWER_SECONDS = 0.25
"""After this long without an answer, C code is taken to hold the GIL. A node has 0.8 s to describe an actor."""

DUMP_SECONDS = 0.25
POLL_SECONDS = 0.005


class StackReader:
    """Reads the stack of one worker, until its child is closed."""

    def __init__(self, child: Child) -> None:
        self.area = InspectionArea(child.memory, POSITIONS_BYTES)
        self._child = child
        self._lock = asyncio.Lock()

    async def running_line(self, pid: int) -> str | None:
        """Return the application's innermost line, such as ``shop.py:10``, or None if it runs none or is silent."""
        async with self._lock:
            try:
                return line_among(await self._frames(pid))
            except ValueError:  # The worker has ended, and its memory is closed.
                return None

    async def _frames(self, pid: int) -> list[Frame]:
        self.area.take_answer()  # It would be a late one.
        self._child.inspect()
        signal_at = monotonic() + ANSWER_SECONDS
        times = thread_times(pid)
        may_signal = True
        is_signalled = False
        written: list[Frame] = []
        while monotonic() < signal_at + DUMP_SECONDS:
            await asyncio.sleep(POLL_SECONDS)
            if (frames := self.area.take_answer()) is not None:
                return frames
            if is_signalled:
                before, written = written, self.area.signalled_frames(pid)
                if written and written == before:
                    break
            elif monotonic() >= signal_at and may_signal:
                may_signal = not have_taken_turns(times, thread_times(pid))
                is_signalled = may_signal and self.area.send_signal(pid)
        return written


def line_among(frames: Sequence[Frame]) -> str | None:
    """Return the innermost line of the application. If that is installed like a library, any library's will do."""
    for wanted in (CodeOrigin.APPLICATION, CodeOrigin.LIBRARY):
        for frame in frames:
            if origin_of(frame.file) is wanted:
                return f"{os.path.basename(frame.file)}:{frame.line}"
    return None

"""`MemoryWatcher`: a server's end of one worker's memory limit on Linux. `memory_guard` describes their messages."""

import contextlib
import math
import os
import signal
import socket
import sys
from collections.abc import Callable

from . import family_memory
from .memory_guard import BEYOND, PAUSE, WITHIN
from .memory_rule import MemoryRule, MemoryVerdict

assert sys.platform != "win32"

MEASURE_SECONDS = 0.01
"""The pause between two measurements while a job runs."""

HURRIED_SECONDS = 0.001
NEAR_BYTES = 64 << 20
"""The pause while the memory grows, and is this near to the limit."""

IDLE_SECONDS = 0.5
"""The pause between jobs. A job may have left a thread or a subprocess behind."""

GROWTH_BYTES = 1 << 19
"""The least difference between two measurements that counts as growth."""


class MemoryWatcher:
    """Measures one worker with its descendants, and carries out what their `MemoryRule` decides.

    Attributes:
        channel: The server's end of the socket.
        deadline: The monotonic time at which to call `measure`. It is infinite unless the worker has a limit.
    """

    def __init__(self, pid: int, channel: socket.socket, on_beyond: Callable[[], None]) -> None:
        """`on_beyond` is called when the worker passes its limit, before the worker notices anything."""
        self.channel = channel
        self.deadline = math.inf
        self._pid = pid
        self._on_beyond = on_beyond
        self._family = family_memory.FamilyMemory(pid)
        self._rule: MemoryRule | None = None
        self._size = 0
        self._is_paused = True
        self._has_ended = False

    def read_message(self, now: float) -> bool:
        """Act on the worker's next message. Return False if there will be no more."""
        message = b""
        with contextlib.suppress(OSError):
            message = self.channel.recv(64)
        if not message or self._has_ended:
            return False
        self._is_paused = message == PAUSE
        if not self._is_paused:
            self._rule = self._rule or MemoryRule(int(message))
            self.deadline = min(self.deadline, now + MEASURE_SECONDS)
        return True

    def end(self) -> None:
        """Stop watching, because the worker has ended, and its id may become another's."""
        self._has_ended = True
        self.deadline = math.inf

    def measure(self, now: float) -> None:
        """Check the worker and its descendants, and set the next `deadline`."""
        rule = self._rule
        assert rule is not None
        size = self._family.measure(now, exact_above=rule.limit)
        is_growing = size > self._size + GROWTH_BYTES
        if is_growing and size > rule.limit - NEAR_BYTES:
            self.deadline = now + HURRIED_SECONDS
        elif self._is_paused and not is_growing:
            self.deadline = (now // IDLE_SECONDS + 1) * IDLE_SECONDS  # All idle workers share one wake-up.
        else:
            self.deadline = now + MEASURE_SECONDS
        self._size = size

        was_beyond = rule.is_beyond
        verdict = rule.on_measured(size, now)
        if rule.is_beyond and not was_beyond:
            self._on_beyond()
        with contextlib.suppress(OSError):
            if rule.is_beyond != was_beyond:
                self.channel.send(BEYOND if rule.is_beyond else WITHIN)
        if verdict is MemoryVerdict.INTERRUPT:
            _signal(self._pid, signal.SIGURG)
        elif verdict is MemoryVerdict.KILL:
            for pid in self._family.members:
                _signal(pid, signal.SIGKILL)


def _signal(pid: int, number: int) -> None:
    with contextlib.suppress(OSError):  # It has ended, or belongs to another user.
        os.kill(pid, number)

"""`MemoryWatcher`: a server's end of one worker's memory limit on Linux. `memory_guard` describes their messages."""

import contextlib
import math
import mmap
import os
import signal
import socket
import sys
from collections.abc import Callable
from typing import NamedTuple

from .memory_guard import BEYOND, PAUSE, WITHIN
from .memory_rule import MemoryRule, MemoryVerdict
from .memory_use import proportional_bytes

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

SEARCH_SECONDS = 0.1
"""How often descendants are looked for even if no process seems to have started."""


class _Usage(NamedTuple):
    """The cheap figures of one process. `faulted` is a page for each of its page faults."""

    parent: int = 0
    resident: int = 0
    faulted: int = 0


class FamilyMemory:
    """Adds up the memory of one worker of this server and of its descendants, so that a shared page counts once.

    That is the sum of their ``Pss_Anon``, for which the kernel visits every page. It takes milliseconds, so it is read
    only when a cheap upper bound makes that necessary: a process can gain memory only by growing, or by a page fault
    that copies a shared page. All sizes are in bytes.

    Attributes:
        members: The worker and its descendants, as of the latest measurement.
    """

    def __init__(self, pid: int) -> None:
        self.members = [pid]
        self._pid = pid
        self._newest_pid = b""
        self._search_at = 0.0
        self._exact = 0
        self._at_exact: dict[int, _Usage] = {}
        """The usage of the processes that the latest exact size includes."""

    def measure(self, now: float, exact_above: int) -> int:
        """Return the exact size, or an upper bound that does not exceed `exact_above`."""
        newest_pid = _read("/proc/loadavg").rpartition(b" ")[2]
        if newest_pid != self._newest_pid or now >= self._search_at:
            self._newest_pid = newest_pid
            self._search_at = now + SEARCH_SECONDS
            self.members = _family_of(self._pid, known=self.members)

        usages = {pid: _usage_of(pid) for pid in self.members}
        bound = self._exact + sum(self._growth(pid, usage) for pid, usage in usages.items())
        if bound <= exact_above:
            return bound

        self._at_exact = {pid: usage for pid, usage in usages.items() if not self._borrows_memory(pid, usage.parent)}
        sizes = {pid: proportional_bytes(pid) for pid in self._at_exact}
        # What a process has given up meanwhile may have been counted again, for those that shared it.
        losses = {pid: max(usage.resident - _usage_of(pid).resident, 0) for pid, usage in self._at_exact.items()}
        self._exact = sum(max(size - losses[pid], 0) for pid, size in sizes.items())
        return self._exact

    def _growth(self, pid: int, usage: _Usage) -> int:
        before = self._at_exact.get(pid, _Usage())
        return max(usage.resident - before.resident, 0) + max(usage.faulted - before.faulted, 0)

    def _borrows_memory(self, pid: int, parent: int) -> bool:
        """Return whether a process shows its parent's memory as its own, as it does between ``vfork`` and ``exec``."""
        if pid == self._pid:
            return False
        before, own, after = (_usage_of(one).resident for one in (parent, pid, parent))
        return min(before, after) <= own <= max(before, after)


def _read(path: str) -> bytes:
    """Return a file in /proc, which is empty if its process has ended."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.readall()
    except OSError:
        return b""


def _usage_of(pid: int) -> _Usage:
    fields = _read(f"/proc/{pid}/stat").rpartition(b")")[2].split()
    return (
        _Usage(int(fields[1]), int(fields[21]) * mmap.PAGESIZE, int(fields[7]) * mmap.PAGESIZE) if fields else _Usage()
    )


def _children_of(pid: int) -> list[int]:
    try:
        threads = os.listdir(f"/proc/{pid}/task")
    except OSError:
        return []
    return [int(child) for thread in threads for child in _read(f"/proc/{pid}/task/{thread}/children").split()]


def _family_of(worker: int, known: list[int]) -> list[int]:
    """Return a worker and its descendants. Unlike `process_groups.families_of`, this visits no other process."""
    family = [worker]
    for adopted in _children_of(os.getpid()):  # The server adopts the orphans of all its workers.
        with contextlib.suppress(OSError):
            if adopted != worker and (adopted in known or os.getpgid(adopted) == worker):
                family.append(adopted)
    for member in family:  # grows while it is read
        family += _children_of(member)
    return family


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
        self._family = FamilyMemory(pid)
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

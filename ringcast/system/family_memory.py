"""`FamilyMemory`: adds up the memory of a worker and its descendants on Linux, so that a shared page counts once.

That is the sum of their ``Pss_Anon``, for which the kernel visits every page. It takes milliseconds, so it is read only
when a cheap upper bound makes that necessary: a process can gain memory only by growing, or by a page fault that copies
a shared page. All sizes are in bytes.
"""

import contextlib
import mmap
import os
import sys
from typing import NamedTuple

from .memory_use import proportional_bytes

assert sys.platform != "win32"

SEARCH_SECONDS = 0.1
"""How often descendants are looked for even if no process seems to have started."""


class _Usage(NamedTuple):
    """The cheap figures of one process. `faulted` is a page for each of its page faults."""

    parent: int = 0
    resident: int = 0
    faulted: int = 0


class FamilyMemory:
    """Measures one worker of the server that runs in this process.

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

"""The cores and the memory that this process may use, and how often it reaches its CPU limit."""

import contextlib
import functools
import hashlib
import itertools
import math
import os
import re
import socket
import sys
from pathlib import Path
from typing import Any, NamedTuple

if sys.platform == "win32":
    import ctypes
    from ctypes.wintypes import DWORD

    from .win32 import check, function

    class _MemoryStatus(ctypes.Structure):
        _fields_ = (("length", DWORD), ("load", DWORD), ("physical", ctypes.c_uint64), ("others", ctypes.c_uint64 * 6))


_READ_BYTES = 4096


class Hardware(NamedTuple):
    """`machine` is equal for processes that compete for the same cores. `memory` is in bytes."""

    machine: str
    cores: int
    memory: int


class MemoryLimit(NamedTuple):
    """The bytes that this process shares with others, and the folder of the cgroup that sets them, if one does."""

    size: int
    group: Path | None


class CpuQuota(NamedTuple):
    """The CPU limit of a cgroup. Once its processes have used their share of a period, all wait for the next period.

    Attributes:
        cores: The limit, which can be a fraction of a core.
        period: The length of a period in seconds.
        group: The cgroup's folder.
    """

    cores: float
    period: float
    group: Path

    def throttled_seconds(self) -> float | None:
        """Return the total length of the periods in which the limit was reached, or None if it cannot be read.

        The kernel also counts the time of waiting, but it sums that over the cores, so it can exceed the real time.
        """
        text = read_holding_gil(self.group / "cpu.stat")
        found = re.search(rb"^nr_throttled (\d+)$", text, re.MULTILINE)
        return None if found is None else int(found[1]) * self.period


def hardware(root: Path = Path("/")) -> Hardware:
    """Return what the processor affinity and the cgroups (version 1 or 2) under `root` allow."""
    allowed = sorted(os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else range(os.cpu_count() or 1))
    cores = len(allowed)
    machine = f"{_words(root / 'proc/sys/kernel/random/boot_id') or socket.gethostname()} {allowed}"
    for group in _groups(root):
        quota = _quota_of(group)
        if quota is not None and (limit := math.ceil(quota.cores)) < cores:
            cores = limit
            machine = f"{machine} {socket.gethostname()} {group}"  # containers have separate quotas
    return Hardware(hashlib.sha256(machine.encode()).hexdigest()[:8], cores, memory_limit(root).size)


def memory_limit(root: Path = Path("/")) -> MemoryLimit:
    """Return the lowest memory limit of this process's cgroups under `root`, or else the physical memory."""
    lowest = MemoryLimit(_physical_memory(), None)
    with contextlib.suppress(OSError):  # the process was moved, and its cgroup removed
        for group in _groups(root):
            limits = _words(group / "memory.max", group / "memory.high", group / "memory.limit_in_bytes")
            limits += _inherited_limit_of(group)
            size = min((int(word) for word in limits if word.isdigit()), default=None)
            # A parent comes after its child. If both have the same limit, the parent reaches it first.
            if size is not None and size <= lowest.size:
                lowest = MemoryLimit(size, group)
    return lowest


def _inherited_limit_of(group: Path) -> list[str]:
    """Return the lowest limit of a cgroup of version 1 and its parents, which a container may not see, as on ECS."""
    words = _words(group / "memory.stat")
    return [value for name, value in itertools.pairwise(words) if name == "hierarchical_memory_limit"]


def cpu_quota(root: Path = Path("/")) -> CpuQuota | None:
    """Return the lowest quota of this process's cgroups under `root`, or None if it has none that it can see."""
    try:
        quotas = [quota for quota in map(_quota_of, _groups(root)) if quota is not None]
    except OSError:  # the process was moved, and its cgroup removed
        return None
    return min(quotas, key=lambda quota: quota.cores, default=None)


def _quota_of(group: Path) -> CpuQuota | None:
    """Read the quota and the period, both in microseconds. Without a limit, the quota is ``max`` or -1."""
    words = _words(group / "cpu.max", group / "cpu.cfs_quota_us", group / "cpu.cfs_period_us")
    if len(words) != 2 or not words[0].isdigit():
        return None
    quota, period = map(int, words)
    return CpuQuota(quota / period, period / 1e6, group)


def _physical_memory() -> int:
    if sys.platform == "win32":
        status = _MemoryStatus(ctypes.sizeof(_MemoryStatus))
        check(function("kernel32", "GlobalMemoryStatusEx", ctypes.c_void_p)(ctypes.byref(status)))
        return int(status.physical)
    else:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _groups(root: Path) -> list[Path]:
    """Return the folders of this process's cgroups and their parents. Version 1 has a tree for each controller."""
    paths = {"": "", "cpu": "", "memory": ""}
    for line in _words(root / "proc/self/cgroup"):
        controllers, _, path = line.partition(":")[2].partition(":")
        paths.update((name, path.lstrip("/")) for name in controllers.split(",") if name in paths and path)
    own = {root / "sys/fs/cgroup" / tree: Path(path) for tree, path in paths.items()}
    return [tree / group for tree, path in own.items() for group in (path, *path.parents)]


def _words(*paths: Path) -> list[str]:
    return [word for path in paths if os.access(path, os.R_OK) for word in path.read_text().split()]


@functools.cache
def _c_library() -> Any:
    """Return the C library, whose functions `PyDLL` calls with the GIL held. None if Python lacks ctypes."""
    try:
        import ctypes  # slow to import, and needed only under a CPU limit

        return ctypes.PyDLL(None)
    except ImportError, OSError, TypeError:  # Windows raises the last.
        return None


def read_holding_gil(path: Path) -> bytes:
    """Return the beginning of a file that never makes its reader wait, or nothing if it cannot be read.

    The watchdog reads one in each check. If it let the event loop run meanwhile, and that entered native code which
    holds the GIL, the rest of the check would follow only after the stall. It would have missed the code that stalled,
    and would take the stall for a suspension of the process. Among busy threads, it would also queue for the GIL after
    each call.
    """
    library = _c_library()
    if library is None:
        try:
            return path.read_bytes()
        except OSError:
            return b""

    import ctypes

    descriptor = library.open(os.fsencode(path), os.O_RDONLY | getattr(os, "O_CLOEXEC", 0))
    if descriptor < 0:
        return b""
    buffer = ctypes.create_string_buffer(_READ_BYTES)
    size = library.read(descriptor, buffer, ctypes.c_size_t(_READ_BYTES))
    library.close(descriptor)
    return buffer.raw[: max(size, 0)]

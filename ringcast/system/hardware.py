"""The cores and the memory that this process may use."""

from __future__ import annotations

import hashlib
import math
import os
import socket
import sys
from pathlib import Path
from typing import NamedTuple

if sys.platform == "win32":
    import ctypes
    from ctypes.wintypes import DWORD

    from .win32 import check, function

    class _MemoryStatus(ctypes.Structure):
        _fields_ = (("length", DWORD), ("load", DWORD), ("physical", ctypes.c_uint64), ("others", ctypes.c_uint64 * 6))


__all__ = ["Hardware", "hardware"]


class Hardware(NamedTuple):
    """`machine` is equal for processes that compete for the same cores. `memory` is in bytes."""

    machine: str
    cores: int
    memory: int


def hardware(root: Path = Path("/")) -> Hardware:
    """Return what the processor affinity and the cgroups (version 1 or 2) under `root` allow."""
    allowed = sorted(os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else range(os.cpu_count() or 1))
    cores, memory = len(allowed), _physical_memory()
    machine = f"{_words(root / 'proc/sys/kernel/random/boot_id') or socket.gethostname()} {allowed}"
    for group in _groups(root):
        quota = _words(group / "cpu.max", group / "cpu.cfs_quota_us", group / "cpu.cfs_period_us")
        if len(quota) == 2 and quota[0].isdigit() and (limit := math.ceil(int(quota[0]) / int(quota[1]))) < cores:
            cores, machine = limit, f"{machine} {socket.gethostname()} {group}"  # containers have separate quotas
        limits = _words(group / "memory.max", group / "memory.high", group / "memory.limit_in_bytes")
        memory = min([memory, *(int(word) for word in limits if word.isdigit())])
    return Hardware(hashlib.sha256(machine.encode()).hexdigest()[:8], cores, memory)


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

"""How much memory a container or a process uses. All sizes are in bytes.

The functions that measure read files or call ``ps``, so they belong on a thread. None of them counts the file cache,
which the kernel gives up before it kills a process.
"""

import contextlib
import os
import re
import sys
from collections.abc import Collection
from pathlib import Path

if sys.platform == "win32":
    from .worker_jobs import working_set_of
else:
    from . import process_groups


HAS_CONTAINERS = sys.platform == "linux"
"""Whether all processes of a node may be killed together, because one of them takes too much memory."""

LIMITS_MEMORY = sys.platform == "linux"
"""Whether `MemoryGuard` works. Other systems have no cheap measure of what a family of processes uses."""

_CACHE_OF_VERSION_2 = ("active_file", "inactive_file", "slab_reclaimable")
_CACHE_OF_VERSION_1 = ("total_active_file", "total_inactive_file")
"""The entries of ``memory.stat`` that are cache. ``file`` and ``cache`` include shared memory, which stays."""


def container_bytes(group: Path) -> int | None:
    """Return the memory of all processes in a cgroup of version 1 or 2, or None if that cannot be read."""
    for file, cache in (("memory.current", _CACHE_OF_VERSION_2), ("memory.usage_in_bytes", _CACHE_OF_VERSION_1)):
        with contextlib.suppress(OSError, ValueError):
            total = int((group / file).read_text())
            entries = dict(line.split() for line in (group / "memory.stat").read_text().splitlines())
            return max(total - sum(int(entries.get(name, 0)) for name in cache), 0)
    return None


def machine_bytes() -> int | None:
    """Return the memory that is in use on the whole machine, or None off Linux. Unlike `node_bytes`, it is quick."""
    total = _sum_of_entries("/proc/meminfo", "MemTotal")
    return total - _sum_of_entries("/proc/meminfo", "MemAvailable") if total else None


def family_bytes(pids: Collection[int], *, splits_shared: bool) -> dict[int, int]:
    """Return the memory of each of these processes together with its descendants. On Windows, it is without them.

    With `splits_shared`, a page that forks still share is divided among them on Linux. That takes milliseconds for each
    process, because the kernel visits all its pages. Otherwise the page counts for each.
    """
    if sys.platform == "win32":
        return {pid: working_set_of(pid) for pid in pids}
    else:
        families = process_groups.families_of(pids)
        members = {member for family in families.values() for member in family}
        sizes = {member: _process_bytes(member, splits_shared=splits_shared) for member in members}
        return {pid: sum(sizes[member] for member in family) for pid, family in families.items()}


def node_bytes(workers: Collection[int], *, splits_shared: bool) -> int:
    """Return the memory of this process and its descendants. Windows knows only those that are among `workers`."""
    pids = [os.getpid(), *workers] if sys.platform == "win32" else [os.getpid()]
    return sum(family_bytes(pids, splits_shared=splits_shared).values())


def node_bytes_without(workers: Collection[int]) -> int:
    """Return the memory of this process and its descendants, apart from `workers` and theirs.

    A page that forks share counts once. What the workers share with their servers is included.
    """
    me = os.getpid()
    if sys.platform == "win32":
        return working_set_of(me)
    else:
        families = process_groups.families_of([me, *workers])
        members = set(families.pop(me)).difference(*families.values())
        descendants = process_groups.families_of(members - {me})
        # A server counts in full, because the workers' parts of its pages would be missing.
        servers = {pid for pid, family in descendants.items() if not families.keys().isdisjoint(family)}
        return sum(_process_bytes(member, splits_shared=member not in servers) for member in members)


def unshared_bytes(pids: Collection[int]) -> dict[int, int]:
    """Return what each of these forks adds to the memory of its server, together with its descendants."""
    if sys.platform == "win32":
        return family_bytes(pids, splits_shared=True)
    else:
        return {pid: _unshared_bytes_of(family) for pid, family in process_groups.families_of(pids).items()}


def private_bytes(pid: int) -> int:
    """Return the anonymous memory of one process. It is 0 off Linux. This is quick enough for a loop."""
    return _sum_of_entries(f"/proc/{pid}/status", "RssAnon|VmSwap")


def proportional_bytes(pid: int) -> int:
    """Return `private_bytes`, with each page divided among the processes that share it if Linux tells that."""
    return _sum_of_entries(f"/proc/{pid}/smaps_rollup", "Pss_Anon|SwapPss") or private_bytes(pid)


if sys.platform != "win32":

    def _unshared_bytes_of(family: list[int]) -> int:
        # Members of a larger family may share pages among themselves, which the family does add.
        if len(family) == 1 and (size := _sum_of_entries(f"/proc/{family[0]}/smaps_rollup", "Private_Dirty")):
            # That figure also includes what has just been written to a mapped file.
            return min(size, _process_bytes(family[0], splits_shared=False))
        return sum(_process_bytes(member, splits_shared=True) for member in family)

    def _process_bytes(pid: int, *, splits_shared: bool) -> int:
        """Return the resident memory of one process, on Linux without its mapped files. It is 0 after its end."""
        if splits_shared and (size := _sum_of_entries(f"/proc/{pid}/smaps_rollup", "Pss_Anon|Pss_Shmem")):
            return size
        if size := _sum_of_entries(f"/proc/{pid}/status", "RssAnon|RssShmem"):
            return size
        return process_groups.resident_bytes(pid) or 0


def _sum_of_entries(path: str, names: str) -> int:
    """Add up some lines of a file in which sizes are given in KiB. Return 0 if this kernel lacks them."""
    try:
        with open(path, errors="replace") as file:
            return 1024 * sum(map(int, re.findall(rf"^(?:{names}):\s+(\d+) kB$", file.read(), re.MULTILINE)))
    except OSError:
        return 0

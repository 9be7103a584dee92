"""Finds and ends the processes that the tasks of a worker have started."""

from __future__ import annotations

import contextlib
import os
import signal


def kill_group(pid: int) -> None:
    """Kill the process group of which `pid` is or was the leader."""
    with contextlib.suppress(OSError):
        os.killpg(pid, signal.SIGKILL)


def groups_below(worker: int) -> set[int]:
    """Return the process groups of a worker's living subprocesses, which may include its own.

    Without Linux's ``/proc``, assume that there are some in its own.
    """
    if not os.path.exists("/proc/self/stat"):
        return {worker}
    groups: dict[int, int] = {}
    children: dict[int, list[int]] = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError, ValueError), open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            state, parent, group = file.read().rpartition(b")")[2].split()[:3]
            if state != b"Z":
                groups[pid] = int(group)
                children.setdefault(int(parent), []).append(pid)
    family = [pid for pid, group in groups.items() if group == worker]
    for pid in family:  # grows while it is read
        family += children.pop(pid, ())
    relatives = {worker, *family}
    return {groups[pid] for pid in family if pid != worker and (groups[pid] in relatives or groups[pid] not in groups)}

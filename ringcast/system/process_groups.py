"""Finds and ends the processes that a worker has started, on Unix."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Collection, Iterator

assert sys.platform != "win32"

_PS = "/bin/ps", "-A", "-o", "pid=", "-o", "stat=", "-o", "ppid=", "-o", "pgid="
_PS_SECONDS = 2.0


def kill_group(pid: int) -> None:
    """Kill the process group of which `pid` is or was the leader."""
    with contextlib.suppress(OSError):
        os.killpg(pid, signal.SIGKILL)


def kill_own_group_except(spared: int) -> None:
    """Kill the members of the group that this process leads, apart from itself and the process `spared`."""
    me = os.getpid()
    with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
        for pid, _, _, group in list(_processes()):
            if int(group) == me and int(pid) not in (me, spared):
                with contextlib.suppress(OSError):
                    os.kill(int(pid), signal.SIGKILL)


def suspend_group(pid: int, is_suspended: bool) -> None:
    """Suspend a process group, or let it continue."""
    with contextlib.suppress(OSError):
        os.killpg(pid, signal.SIGSTOP if is_suspended else signal.SIGCONT)


def has_living_members(groups: Collection[int]) -> bool:
    """Return whether a process still runs in one of these groups. A zombie does not, and may never be reaped."""
    if not any(map(_exists, groups)):  # the usual case, which needs no list of all processes
        return False
    try:
        return any(int(group) in groups and not state.startswith(b"Z") for _, state, _, group in _processes())
    except OSError, ValueError, subprocess.SubprocessError:
        return False


def _exists(group: int) -> bool:
    try:
        os.killpg(group, 0)
    except OSError:
        return False
    return True


def resident_bytes(pid: int) -> int | None:
    """Return the resident memory of a process, or None if that is unknown."""
    try:
        if os.path.exists("/proc/self/statm"):
            with open(f"/proc/{pid}/statm", "rb") as file:
                return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        command = ["/bin/ps", "-o", "rss=", "-p", str(pid)]
        return 1024 * int(subprocess.check_output(command, stdin=subprocess.DEVNULL, timeout=_PS_SECONDS))
    except OSError, ValueError, IndexError, subprocess.SubprocessError:
        return None


def has_pending_sigterm(pid: int) -> bool:
    """Return whether a process has a SIGTERM that it could not take yet, as while it is suspended. Only Linux knows."""
    with contextlib.suppress(OSError), open(f"/proc/{pid}/status", "rb") as file:
        for line in file:
            if line.startswith(b"ShdPnd:"):
                return bool(int(line.split()[1], 16) & 1 << (signal.SIGTERM - 1))
    return False


def groups_below(worker: int) -> set[int]:
    """Return the process groups of a worker's living subprocesses, which may include its own.

    If the processes cannot be listed, assume that there are some in its own.
    """
    groups: dict[int, int] = {}
    children: dict[int, list[int]] = {}
    try:
        for number, state, parent, group in _processes():
            if not state.startswith(b"Z"):
                groups[int(number)] = int(group)
                children.setdefault(int(parent), []).append(int(number))
    except OSError, ValueError, subprocess.SubprocessError:
        return {worker}
    family = [pid for pid, group in groups.items() if group == worker]
    for pid in family:  # grows while it is read
        family += children.pop(pid, ())
    relatives = {worker, *family}
    return {groups[pid] for pid in family if pid != worker and (groups[pid] in relatives or groups[pid] not in groups)}


def families_of(pids: Collection[int]) -> dict[int, list[int]]:
    """Return each process together with its descendants, or alone if the processes cannot be listed."""
    children: dict[int, list[int]] = {}
    with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
        for number, _, parent, _ in _processes():
            children.setdefault(int(parent), []).append(int(number))
    families = {pid: [pid] for pid in pids}
    for family in families.values():
        unvisited = dict(children)
        for member in family:  # grows while it is read
            family += unvisited.pop(member, ())
    return families


def _processes() -> Iterator[list[bytes]]:
    """Yield the id, state, parent and group of each process."""
    if not os.path.exists("/proc/self/stat"):
        listed = subprocess.run(_PS, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=_PS_SECONDS)
        yield from map(bytes.split, listed.stdout.splitlines())
        return
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            if fields := file.read().rpartition(b")")[2].split()[:3]:
                yield [pid.encode(), *fields]

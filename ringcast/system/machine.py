"""Names the machine that this process runs on, and the process itself."""

import hashlib
import os
import socket
from pathlib import Path

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def boot_id() -> str:
    """Return a word that is equal for all processes of one running kernel. Off Linux, it is `machine_name`."""
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return machine_name()


def network_name() -> list[str]:
    """Return texts that tell this machine's network namespace from all others; none off Linux."""
    try:
        return [_BOOT_ID.read_text(), os.readlink("/proc/self/ns/net")]
    except OSError:
        return []


def machine_name(boot_id: Path = _BOOT_ID) -> str:
    """Return a short name that is equal for all processes of one running kernel, in whichever container.

    A system without a boot id, such as macOS or Windows, is known by its host name.
    """
    try:
        known_by = boot_id.read_bytes()
    except OSError:
        known_by = socket.gethostname().encode("utf-8", "surrogateescape")
    return hashlib.sha256(known_by).hexdigest()[:8]


def process_name() -> str:
    """Return a text by which later processes in this container can tell that this one has ended; empty off Linux."""
    try:
        return f"{_place()} {os.getpid()} {_start_of(os.getpid())}"
    except OSError:
        return ""


def has_ended(process: str) -> bool:
    """Return whether the process with this `process_name` is known to have ended."""
    try:
        place, pid, start = process.rsplit(" ", 2)
        if place != _place():
            return False
        os.kill(int(pid), 0)  # /proc may hide the processes of other users
        return _start_of(int(pid)) != start
    except (OSError, ValueError, OverflowError) as error:
        return isinstance(error, ProcessLookupError)


def _place() -> str:
    """Return a name for the processes that share their process ids with this one."""
    return f"{machine_name()} {os.stat('/proc/self/ns/pid').st_ino}"


def _start_of(pid: int) -> str:
    """Return when a process started, in ticks since the boot."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[19].decode()

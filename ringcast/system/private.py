"""Files that only their owner may use, by their mode on Unix and by their access list on Windows."""

import os
import stat
import sys
import tempfile
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from .files import remove

if sys.platform == "win32":
    from random import SystemRandom

    from . import access_lists


def new_file(folder: Path, prefix: str, suffix: str = "") -> tuple[int, Path]:
    """Create a private file with a random part in its name, and return its descriptor and path."""
    if sys.platform == "win32":
        path = folder / f"{prefix}{SystemRandom().getrandbits(48):012x}{suffix}"
        return access_lists.create(str(path)), path
    else:
        descriptor, name = tempfile.mkstemp(suffix, prefix, folder)
        return descriptor, Path(name)


@contextmanager
def temporary_file(data: bytes, *, is_for_children: bool = False) -> Generator[Path]:
    """Yield the path of a private file with this content, for this process or also for those that it starts.

    On Linux the file is in memory. With `os.memfd_create`, it also disappears if the process is killed.
    """
    if sys.platform == "linux" and hasattr(os, "memfd_create"):
        with os.fdopen(os.memfd_create("ringcast"), "wb") as file:
            os.fchmod(file.fileno(), 0o600)
            file.write(data)
            file.flush()
            path = Path(f"/proc/{os.getpid() if is_for_children else 'self'}/fd/{file.fileno()}")
            if _can_open(path):
                yield path
                return
    path = _write_temporary(data)
    try:
        yield path
    finally:
        remove(path)


def _write_temporary(data: bytes) -> Path:
    """Prefer memory: conda's Python lacks `os.memfd_create`, and a read-only container may have no other folder."""
    if sys.platform == "linux":
        with suppress(OSError):  # It may be missing, read-only or full.
            return _write_new(Path("/dev/shm"), data)
    return _write_new(Path(tempfile.gettempdir()), data)


def _write_new(folder: Path, data: bytes) -> Path:
    descriptor, path = new_file(folder, "ringcast-")
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(data)
    except BaseException:
        remove(path)
        raise
    return path


def _can_open(path: Path) -> bool:
    """Try it, because `os.access` judges by the real user, or makes a system call that older containers forbid."""
    try:
        os.close(os.open(path, os.O_RDONLY))
    except OSError:
        return False
    return True


def why_exposed(descriptor: int, path: Path) -> str:
    """Return how an open file is not private and what to do, as the end of a sentence about it; empty if it is."""
    if sys.platform == "win32":
        if not (others := access_lists.strangers(descriptor)):
            return ""
        return (
            f"is open to others ({', '.join(others)}): move it to a drive with access lists if it is on none, and run "
            f'icacls "{path}" /reset and then icacls "{path}" /inheritance:r /grant:r "{user_name()}:F"'
        )
    else:
        found = os.fstat(descriptor)
        mode = stat.S_IMODE(found.st_mode)
        if mode & 0o077 and not _is_mounted(found, mode):
            return (
                f"is open to others (mode {mode:04o}): chmod 600 {path}; where a platform mounts it, have it belong to "
                "root and to the group of the service, with mode 0440"
            )
        if found.st_uid not in (os.geteuid(), 0):
            return f"belongs to user {found.st_uid}, not to user {os.geteuid()} who runs this"
        return ""


if sys.platform != "win32":

    def _is_mounted(found: os.stat_result, mode: int) -> bool:
        """Return whether the file is owned by root and readable by this process's group, like a Kubernetes secret.

        Such a mount is read-only, so its mode cannot be tightened. The exception does not apply if this process is root
        and the file is writable, because root can then fix the mode.

        A systemd credential belongs to root's group. An ACL lets the service read it, which shows as mode 0440.
        """
        is_ours = found.st_gid in (0, os.getegid(), *os.getgroups())
        return found.st_uid == 0 and is_ours and not mode & 0o037 and (os.geteuid() != 0 or not mode & 0o200)


def why_unreadable(error: PermissionError) -> str:
    """Return who may not read a private file and what to do, as the end of a sentence about it."""
    if sys.platform == "win32":
        return f"cannot be read by user {user_name()}: {error.strerror}; it has to be a file that belongs to that user"
    else:
        return (
            f"cannot be read by user {os.geteuid()}: {error.strerror}; it has to belong to that user, or to root and a "
            "group of that user which may read it (mode 0440)"
        )


def user_name() -> str:
    """Return the name of the person who runs this process, as the environment states it."""
    if sys.platform == "win32":
        return os.environ.get("USERNAME") or "unknown"
    else:
        return os.environ.get("SUDO_USER") or os.environ.get("USER") or f"uid {os.getuid()}"


def data_home() -> Path:
    """Return the folder in which programs keep this user's data.

    Raises:
        RuntimeError: If the user has no home folder.
    """
    if named := os.environ.get("XDG_DATA_HOME"):
        return Path(named)
    if sys.platform == "win32":
        return Path(os.environ.get("LOCALAPPDATA") or Path.home() / "AppData/Local")
    else:
        return Path.home() / ("Library/Application Support" if sys.platform == "darwin" else ".local/share")

"""Reads and writes files that only their owner may access, and locates the user's data folder."""

from __future__ import annotations

import contextlib
import os
import stat
import sys
import tempfile
from pathlib import Path

from ringcast.errors import ConfigError

from .redaction import holds_secret
from .text_files import normalised

__all__ = [
    "INSTEAD",
    "create_private",
    "path_of",
    "read_private",
    "read_verbatim",
    "user_data",
    "usual_data",
    "write_private",
]

INSTEAD = "instead-of"
"""A marker file in a test run's data folder. It holds the path of the real folder that the test folder replaces."""

_BYTES_MAX = 1 << 20


def path_of(given: str | os.PathLike[str]) -> Path:
    """Convert a user-supplied path to a `Path`, expanding ``~``."""
    path = Path(given)
    try:
        return path.expanduser()
    except RuntimeError:  # unknown user after ``~``: treat the text as a literal file name
        return path


def read_private(path: Path, what: str) -> bytes:
    """Return the content of a private file; see `read_verbatim`. Text is normalised, see `text_files`."""
    return normalised(read_verbatim(path, what))


def read_verbatim(path: Path, what: str) -> bytes:
    """Return the bytes of a private file.

    Args:
        path: The file; symbolic links are followed.
        what: The file's name in error messages, such as "the cluster secret".

    Raises:
        ConfigError: If the file is unreadable, not a regular file, or accessible to other users.
    """
    if holds_secret(str(path)):  # check first: every later error would include the path
        raise ConfigError(
            f"{what} is read from a file, but the given path looks like the secret itself. "
            "It is not repeated here: write it into a file that only you can read, and give that file's path"
        )
    try:
        with path.open("rb") as file:
            found = os.fstat(file.fileno())
            if not stat.S_ISREG(found.st_mode):
                raise ConfigError(f"{what} {path} is not a regular file; `ringcast secret new` makes one")
            if os.name == "posix":
                _check_private(path, what, found)
            data = file.read(_BYTES_MAX + 1)
    except PermissionError as error:
        raise ConfigError(
            f"{what} {path} cannot be read by user {os.geteuid()}: {error.strerror}; it has to belong to that user, or "
            "to root and a group of that user which may read it (mode 0440)"
        ) from error
    except (OSError, ValueError) as error:
        raise ConfigError(f"{what} {path} cannot be read: {getattr(error, 'strerror', None) or error}") from error
    if len(data) > _BYTES_MAX:
        raise ConfigError(f"{what} {path} is longer than {_BYTES_MAX} bytes: check the path")
    return data


def _check_private(path: Path, what: str, found: os.stat_result) -> None:
    mode = stat.S_IMODE(found.st_mode)
    if mode & 0o077 and not _is_mounted(found, mode):
        raise ConfigError(
            f"{what} {path} is open to others (mode {mode:04o}): chmod 600 {path}; where a platform mounts it, have it "
            "belong to root and to the group of the service, with mode 0440"
        )
    if found.st_uid not in (os.geteuid(), 0):
        raise ConfigError(f"{what} {path} belongs to user {found.st_uid}, not to user {os.geteuid()} who runs this")


def _is_mounted(found: os.stat_result, mode: int) -> bool:
    """Return whether the file is owned by root and readable by this process's group, like a Kubernetes secret.

    Such a mount is read-only, so its mode cannot be tightened. The exception does not apply if this process is root and
    the file is writable, because root can then fix the mode.

    A systemd credential belongs to root's group. An ACL lets the service read it, which shows as mode 0440.
    """
    is_ours = found.st_gid in (0, os.getegid(), *os.getgroups())
    return found.st_uid == 0 and is_ours and not mode & 0o037 and (os.geteuid() != 0 or not mode & 0o200)


def write_private(path: Path, text: str) -> None:
    """Replace a file atomically, with mode 0600.

    Raises:
        ConfigError: If the file cannot be written.
    """
    _put(path, text, os.replace)


def create_private(path: Path, text: str) -> bool:
    """Create a file atomically, with mode 0600; return False if it already exists.

    Raises:
        ConfigError: If the file cannot be written.
    """
    try:
        _put(path, text, os.link if hasattr(os, "link") else os.rename)
    except FileExistsError:
        return False
    return True


def _put(path: Path, text: str, move: object) -> None:
    assert callable(move)
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        handle, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")  # mode 0600
        try:
            with os.fdopen(handle, "w", encoding="utf-8") as file:
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            move(name, path)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(name)
    except FileExistsError:
        raise
    except OSError as error:
        raise ConfigError(f"{path} cannot be written: {error.strerror or error}") from error


def user_data() -> Path:
    """Return the current user's ringcast data folder, which may not exist yet.

    Under pytest, return the test run's folder (`ringcast.pytest_plugin`), unless a test has selected another.

    Raises:
        ConfigError: If the user has no home folder.
    """
    usual = usual_data()
    if tests := os.environ.get("RINGCAST_TEST_DATA"):
        with contextlib.suppress(OSError):
            if Path(tests, INSTEAD).read_text("utf-8") == str(usual):
                return Path(tests)
    return usual


def usual_data() -> Path:
    """Return the user's data folder, ignoring the override for tests."""
    if named := os.environ.get("XDG_DATA_HOME"):
        return Path(named) / "ringcast"
    try:
        home = Path.home()
    except RuntimeError as error:
        raise ConfigError(
            "this user has no home folder for a secret: name a file with RINGCAST_SECRET_FILE or Node(secret=…)"
        ) from error
    return home / ("Library/Application Support" if sys.platform == "darwin" else ".local/share") / "ringcast"

"""Files that only their owner may read, and one for each user that is made when it is first needed."""

from __future__ import annotations

import contextlib
import os
import stat
import sys
import tempfile
from pathlib import Path

from ringcast.errors import ConfigError

from .redaction import holds_secret
from .text_files import said

__all__ = ["INSTEAD", "create_private", "path_of", "read_private", "user_data", "usual_data", "write_private"]

INSTEAD = "instead-of"
"""The file, in the folder of a run of tests, that names the folder in whose place it is."""

_BYTES_MAX = 1 << 20


def path_of(given: str | os.PathLike[str]) -> Path:
    """Return the path that a person has given; ``~`` is the home of this user."""
    path = Path(given)
    try:
        return path.expanduser()
    except RuntimeError:  # of nobody here: then it is the name of a file, and not there
        return path


def read_private(path: Path, what: str) -> bytes:
    """Return what the file holds; of a text file what it says, see `saved`.

    Args:
        path: Where it is; links are followed.
        what: What it is called in errors, such as "the cluster secret".

    Raises:
        ConfigError: If it cannot be read, is no file, or others than its owner may read or write it.
    """
    if holds_secret(str(path)):  # before anything can fail: each error, and what is chained to it, has the path
        raise ConfigError(
            f"{what} is taken from a file, and what was given in the place of its path looks like the secret itself. "
            "It is not repeated here: write it into a file that only you can read, and give the path of that"
        )
    try:
        with path.open("rb") as file:
            found = os.fstat(file.fileno())
            if not stat.S_ISREG(found.st_mode):
                raise ConfigError(f"{what} {path} is no file; `ringcast secret new` makes one")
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
        raise ConfigError(f"{what} {path} is longer than {_BYTES_MAX} bytes: it is something else")
    return said(data)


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
    """Return whether root has given the file to this process's own group to read, as Kubernetes mounts a secret.

    It cannot be more private there, for the mount is read-only. A service that is root itself could change the mode of
    a file that it may write, and is told to.
    """
    is_ours = found.st_gid in (os.getegid(), *os.getgroups())
    return found.st_uid == 0 and is_ours and not mode & 0o037 and (os.geteuid() != 0 or not mode & 0o200)


def write_private(path: Path, text: str) -> None:
    """Replace the file at once and whole; a reader finds the old or the new one.

    Raises:
        ConfigError: If it cannot be written.
    """
    _put(path, text, os.replace)


def create_private(path: Path, text: str) -> bool:
    """Make the file whole, unless it is there: then return False.

    Raises:
        ConfigError: If it cannot be written.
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
    """Return the folder for this user's data of ringcast; it need not be there.

    Under pytest it is one of the run of tests (`ringcast.pytest_plugin`), unless a test has named another.

    Raises:
        ConfigError: If this user has no home.
    """
    usual = usual_data()
    if tests := os.environ.get("RINGCAST_TEST_DATA"):
        with contextlib.suppress(OSError):
            if Path(tests, INSTEAD).read_text("utf-8") == str(usual):
                return Path(tests)
    return usual


def usual_data() -> Path:
    """Return the folder outside of tests; see `user_data`."""
    if named := os.environ.get("XDG_DATA_HOME"):
        return Path(named) / "ringcast"
    try:
        home = Path.home()
    except RuntimeError as error:
        raise ConfigError(
            "this user has no home folder for a secret: name a file with RINGCAST_SECRET_FILE or Node(secret=…)"
        ) from error
    return home / ("Library/Application Support" if sys.platform == "darwin" else ".local/share") / "ringcast"

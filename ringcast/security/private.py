"""Reads and writes files that only their owner may access, and locates the user's data folder."""

import contextlib
import os
import stat
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path

from ringcast.errors import ConfigError
from ringcast.system import files, private

from .redaction import holds_secret
from .text_files import normalised

INSTEAD = "instead-of"
"""A marker file in a test run's data folder. It holds the path of the real folder that the test folder replaces."""

_BYTES_MAX = 1 << 20

is_dry_run: ContextVar[bool] = ContextVar("is_dry_run", default=False)
"""True while nodes are built that will never start. They create neither the user's secret nor a ``data_dir``."""


def path_of(given: str | os.PathLike[str]) -> Path:
    """Convert a user-supplied path to a `Path`, expanding ``~``."""
    path = Path(given)
    try:
        return path.expanduser()
    except RuntimeError:  # unknown user after ``~``: treat the text as a literal file name
        return path


def read_private(path: Path, what: str, *, is_token: bool = False) -> bytes:
    """Return the content of a private file; see `read_verbatim` and `normalised`."""
    return normalised(read_verbatim(path, what), f"{what} {path}", path, is_token=is_token)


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
        with files.open_to_read(path) as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise ConfigError(f"{what} {path} is not a regular file; `ringcast secret new` makes one")
            if why := private.why_exposed(file.fileno(), path):
                raise ConfigError(f"{what} {path} {why}")
            data = file.read(_BYTES_MAX + 1)
    except PermissionError as error:
        raise ConfigError(f"{what} {path} {private.why_unreadable(error)}") from error
    except FileNotFoundError as error:
        raise ConfigError(
            f"{what} {path} cannot be read: {error.strerror}. Check the path. If the file is on another machine, "
            "copy it from there with `scp -p`"
        ) from error
    except (OSError, ValueError) as error:
        raise ConfigError(f"{what} {path} cannot be read: {getattr(error, 'strerror', None) or error}") from error
    if len(data) > _BYTES_MAX:
        raise ConfigError(f"{what} {path} is longer than {_BYTES_MAX} bytes: check the path")
    return data


def write_private(path: Path, text: str) -> None:
    """Replace a file atomically with a private one.

    Raises:
        ConfigError: If the file cannot be written.
    """
    _put(path, text, files.replace)


def create_private(path: Path, text: str) -> bool:
    """Create a private file atomically; return False if it already exists.

    Raises:
        ConfigError: If the file cannot be written.
    """
    try:
        _put(path, text, files.rename_new)
    except FileExistsError:
        return False
    return True


def _put(path: Path, text: str, move: Callable[[Path, Path], None]) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        handle, name = private.new_file(path.parent, f".{path.name}.")
        try:
            with os.fdopen(handle, "w", encoding="utf-8", newline="\n") as file:
                file.write(text)
                file.flush()
                os.fsync(file.fileno())
            move(name, path)
        finally:
            files.remove(name)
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
    try:
        return private.data_home() / "ringcast"
    except RuntimeError as error:
        raise ConfigError(
            "this user has no home folder for a secret: name a file with RINGCAST_SECRET_FILE or Node(secret=…)"
        ) from error

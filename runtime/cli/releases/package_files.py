"""Finds the files in a package's folder that belong into a release.

Hidden files and Python's caches are passed over in silence. The others that stay behind are listed with their reason.
"""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from ringcast.errors import ConfigError

_DATABASE_NAME = re.compile(r".*\.(db|sqlite3?)|.*-(wal|shm|journal|cluster-[0-9a-f]{12})")

_PRIVATE_BEGINNINGS = {
    b"SQLite format 3\0": "a database",
    b"# The secret of a ringcast cluster": "a secret",
    b"# ringcast credential": "a secret",
}


class PackageFile(NamedTuple):
    """A file, or a folder that is left out whole. `why_left_out` is empty for one that is sent."""

    path: Path
    why_left_out: str = ""


def files_in(package: Path) -> Iterator[PackageFile]:
    """Yield the files of a package in the order of their names, following links.

    Raises:
        ConfigError: If git cannot say what it ignores.
        OSError: If a file cannot be read.
    """
    return _walk(package, _ignored_in(package), (package.resolve(),))


def _walk(folder: Path, ignored: set[Path], ancestors: tuple[Path, ...]) -> Iterator[PackageFile]:
    for path in sorted(folder.iterdir()):
        if path.name.startswith(".") or path.name == "__pycache__":
            continue
        if path in ignored or folder in ignored:
            yield PackageFile(path, "ignored by git")
        elif path.is_file():
            yield PackageFile(path, _why_private(path))
        elif not path.is_dir() or any(one.is_relative_to(path.resolve()) for one in ancestors):
            continue  # a broken link, a socket, or a link that would lead in a circle
        elif (path / "node").is_file() and (path / "lock").is_file():
            yield PackageFile(path, "a node's data_dir")
        else:
            has_own_rules = path.is_symlink() or (path / ".git").exists()  # git looks into neither
            yield from _walk(path, _ignored_in(path) if has_own_rules else ignored, (*ancestors, path.resolve()))


def _why_private(path: Path) -> str:
    """Return why a file must stay on its machine, or an empty string."""
    if _DATABASE_NAME.fullmatch(path.name):
        return "a database"
    with path.open("rb") as file:
        beginning = file.read(100)
    return next((why for mark, why in _PRIVATE_BEGINNINGS.items() if beginning.startswith(mark)), "")


def _ignored_in(folder: Path) -> set[Path]:
    """Return the files and folders that git ignores in a folder, which may be that folder itself."""
    real = folder.resolve()
    root = next((one for one in (real, *real.parents) if (one / ".git").exists()), None)
    if root is None:
        return set()
    command = ["git", "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"]
    try:
        output = subprocess.run(command, cwd=root, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        said = os.fsdecode(getattr(error, "stderr", b"")).strip() or error
        raise ConfigError(
            f"git cannot say which files of {folder} it ignores, and those must not be sent: {said}. "
            "Make `git status` work there, or deploy from a copy without the folder .git"
        ) from None
    paths = [root / os.fsdecode(name) for name in output.split(b"\0") if name]
    if any(real.is_relative_to(path) for path in paths):
        return {folder}
    return {folder / path.relative_to(real) for path in paths if path.is_relative_to(real)}

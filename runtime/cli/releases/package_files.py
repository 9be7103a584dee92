"""Finds the files in a package's folder that belong into a release.

Hidden files and Python's caches are passed over in silence. The others that stay behind are listed with their reason.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from ringcast.errors import ConfigError

_SIDE_FILE = re.compile(r"(.+?)(-cluster-[0-9a-f]{12})?(-wal|-shm|-journal)?")
"""Its first group is the name of the database beside which such a file would lie."""

_SECRET_BEGINNINGS = (b"# The secret of a ringcast cluster", b"# ringcast credential")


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
    # A repository that ignores the whole project is not the project's, as with one for a home folder's settings.
    is_project_ignored = package.parent in _ignored_in(package.parent)
    return _walk(package, set() if is_project_ignored else _ignored_in(package), (package.resolve(),))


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
        elif (path / "pyvenv.cfg").is_file():
            yield PackageFile(path, "a virtual environment")
        else:
            has_own_rules = path.is_symlink() or (path / ".git").exists()  # git looks into neither
            yield from _walk(path, _ignored_in(path) if has_own_rules else ignored, (*ancestors, path.resolve()))


def _why_private(path: Path) -> str:
    """Return why a file must stay on its machine, or an empty string."""
    if path.is_symlink():
        target = path.resolve()
        if target.name.startswith(".") or not _ignored_in(target.parent).isdisjoint({target, target.parent}):
            return "a link to a file that is hidden, or ignored by git"
    if _beginning_of(path).startswith(_SECRET_BEGINNINGS):
        return "a secret"
    # One that git tracks is a part of the code, such as a table of cities.
    if _is_part_of_database(path) and not _git_files(path.parent, "--", f":(literal){path.name}"):
        return "a database"
    return ""


def _is_part_of_database(path: Path) -> bool:
    named = _SIDE_FILE.fullmatch(path.name)
    return any(map(_is_database, {path, path.with_name(named[1] if named else path.name)}))


def _is_database(path: Path) -> bool:
    if path.suffix in (".db", ".sqlite", ".sqlite3"):
        return True
    return path.is_file() and _beginning_of(path).startswith(b"SQLite format 3\0")


def _beginning_of(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(100)


def _ignored_in(folder: Path) -> set[Path]:
    """Return the files and folders that git ignores in a folder, which may be that folder itself."""
    real = folder.resolve()
    root = _repository_of(real)
    if root is None:
        return set()
    paths = _git_files(root, "--others", "--ignored", "--exclude-standard", "--directory")
    if any(real.is_relative_to(path) for path in paths):
        return {folder}
    return {folder / path.relative_to(real) for path in paths if path.is_relative_to(real)}


def _repository_of(folder: Path) -> Path | None:
    return next((one for one in (folder, *folder.parents) if (one / ".git").exists()), None)


def _git_files(folder: Path, *arguments: str) -> list[Path]:
    """Return what ``git ls-files`` lists in a folder, and nothing outside a repository."""
    if _repository_of(folder.resolve()) is None:
        return []
    try:
        done = subprocess.run(["git", "ls-files", "-z", *arguments], cwd=folder, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        said = os.fsdecode(getattr(error, "stderr", b"")).strip() or error
        raise ConfigError(
            f"git cannot say which files of {folder} it ignores, and those must not be sent: {said}. "
            "Make `git status` work there, or deploy from a copy without the folder .git"
        ) from None
    return [folder / os.fsdecode(name) for name in done.stdout.split(b"\0") if name]

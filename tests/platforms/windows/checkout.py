"""A checkout as git makes it on Windows, where a symbolic link becomes a plain file that holds its target's name."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]


def repository(folder: Path) -> Path:
    """Make `folder` a repository whose one commit is this working tree, with the changes that are not yet committed."""
    for name in _git(ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0"):
        if (ROOT / name).is_symlink() or (ROOT / name).is_file():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, folder / name, follow_symlinks=False)
    _git(folder, "init", "--quiet")
    _git(folder, "add", "--all")
    _git(folder, "-c", "user.name=test", "-c", "user.email=test@example.invalid", "commit", "--message", "All")
    return folder


def clone(origin: Path, folder: Path) -> Path:
    """Clone a repository into `folder`, with the settings of Git for Windows."""
    _git(origin, "clone", "--quiet", "-c", "core.symlinks=false", "-c", "core.autocrlf=true", ".", str(folder))
    assert (folder / "ringcast/actors").read_text() == "../actors"
    return folder


def archive(origin: Path, file: Path) -> Path:
    """Write a repository's source archive as GitHub does, in the format that the file's name gives."""
    _git(origin, "archive", "--prefix=ringcast-main/", f"--output={file}", "HEAD")
    return file


def _git(folder: Path, *arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=folder, stdout=subprocess.PIPE, text=True, check=True).stdout

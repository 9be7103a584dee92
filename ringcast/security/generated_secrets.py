"""Where the secrets are that ringcast generates for nodes that were given none.

Nodes with one secret and one cluster name form a cluster. A node that names neither its cluster nor its store has the
secret of its *project*, so that two checkouts on one machine stay apart. Any other has the *user's* secret, with which
a service meets its next release in another folder.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from ringcast.errors import ConfigError

from .private import user_data, usual_data

__all__ = [
    "DEFAULT_CLUSTER",
    "Project",
    "existing_secrets",
    "has_project_secret",
    "is_generated",
    "project_advice",
    "project_folder",
    "project_secret",
    "user_secret",
    "usual_secrets",
]

DEFAULT_CLUSTER = "default"

_NAME = "secret"
_PROJECT_MARKS = ("pyproject.toml", ".git")


def project_folder() -> Path:
    """Return the nearest folder with a mark of a project, from the working directory upwards, or else the latter."""
    start = _starting_folder()
    home = Path(os.path.realpath(os.path.expanduser("~")))
    for folder in (start, *start.parents):
        if folder == home:  # A repository there is for the user's settings, and unites no programs.
            break
        if any(os.path.exists(folder / mark) for mark in _PROJECT_MARKS):
            return folder
    return start


def _starting_folder() -> Path:
    """Return the working directory. All services start in the root by default, so there the program's place counts."""
    with contextlib.suppress(FileNotFoundError):  # the folder was deleted
        here = Path.cwd()
        if here != here.parent:
            return here
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    installation = Path(sys.prefix).resolve()
    folder = installation if script is None else Path(script).resolve().parent
    return installation if folder.is_relative_to(installation) else folder


def user_secret() -> Path:
    """Return the file of the user's secret, which may not exist. Raise `ConfigError` without a home folder."""
    return user_data() / _NAME


def project_secret() -> Path:
    """Return the file of this project's secret; see `user_secret`."""
    digest = hashlib.sha256(os.fsencode(project_folder())).hexdigest()
    return user_data() / f"{_NAME}-{digest[:16]}"


@dataclass(frozen=True, slots=True)
class Project:
    """Where a node belongs that names neither its cluster nor a secret.

    Attributes:
        folder: The project's folder.
        secret: The file of the project's secret, which may not exist.
        own_secret: The secret that the node has unless other nodes of the project are running: that, or the user's.
    """

    folder: Path
    secret: Path
    own_secret: Path

    @classmethod
    def current(cls, *, has_store: bool) -> Project:
        """Return the project of this process."""
        secret = project_secret()
        return cls(project_folder(), secret, user_secret() if has_store else secret)

    def identities(self) -> list[str]:
        """Return texts that stay the same if the folder is renamed, and differ for a copy of it.

        A deleted folder's inode is soon used again, so each text also has the time of one of the project's own files.
        """
        script = getattr(sys.modules.get("__main__"), "__file__", None)
        files = [self.folder / "pyproject.toml", self.folder / ".git" / "config"]
        if script is not None and (path := Path(script).resolve()).is_relative_to(self.folder):
            files.append(path)
        found: list[str] = []
        for file in files:
            with contextlib.suppress(OSError):
                status = file.stat()
                found.append(f"{self.folder.stat().st_ino} {status.st_dev} {status.st_ino} {status.st_mtime_ns}")
        return found


def _candidates(cluster: str) -> list[Path]:
    with contextlib.suppress(ConfigError):  # the user has no home folder
        return [project_secret(), user_secret()] if cluster == DEFAULT_CLUSTER else [user_secret()]
    return []


def existing_secrets(cluster: str) -> list[Path]:
    """Return the generated secrets that nodes of a cluster may have here, with the project's first."""
    return [file for file in _candidates(cluster) if os.path.exists(file)]


def has_project_secret(cluster: str) -> bool:
    """Return whether a node of this project has made its secret, so that commands and clients try that first."""
    return any(file.name != _NAME for file in existing_secrets(cluster))


def usual_secrets(cluster: str) -> list[Path]:
    """Under pytest, return the `existing_secrets` of the user's real data folder. Elsewhere there are none."""
    usual = [usual_data() / file.name for file in _candidates(cluster) if file.parent != usual_data()]
    return [file for file in usual if os.path.exists(file)]


def is_generated(path: Path) -> bool:
    """Return whether a file is a generated secret, even if a setting names it."""
    file = path.resolve()
    with contextlib.suppress(ConfigError):  # the user has no home folder
        is_in_data_folder = file.parent in (user_data().resolve(), usual_data().resolve())
        return is_in_data_folder and file.name.partition("-")[0] == _NAME
    return False


def project_advice(cluster: str) -> str:
    """Return a further sentence for a process with a generated secret that finds no node; empty for a named cluster."""
    if cluster != DEFAULT_CLUSTER:
        return ""
    return (
        ". Nodes without a cluster's name or a store are found only from their own project, and this one is "
        f"{project_folder()}: run this in theirs, or set RINGCAST_CLUSTER for both"
    )

"""Where the secrets are that ringcast generates for nodes that were given none.

Nodes with one secret and one cluster name form a cluster. A node has the secret of its *project*, so that two
checkouts on one machine stay apart. One that names its cluster, or a store on a server, has the *user's* secret
instead, with which a service meets its next release in another folder.

The running nodes of a node's project come first, because a script or a worker without the store would otherwise form a
second cluster without an error.

Rejected: a cluster name from the folder, which would change the default store's file when the folder moves. Refusing
the second project, which would stop two unrelated scripts. The user's secret for a node on a SQLite file, with which a
copied checkout would join the original, because the copy of the file has the same id.
"""

import contextlib
import hashlib
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from ringcast.errors import ConfigError

from .private import user_data, usual_data, write_private

DEFAULT_CLUSTER = "default"

_NAME = "secret"
_PROJECT_MARKS = ("pyproject.toml", ".git")


def project_folder() -> Path:
    """Return the project of the working directory. Cron starts all scripts at home, so there the script's counts."""
    start = _starting_folder()
    if start == _home() and (script := running_script()) is not None:
        start = script.parent
    return project_around(start)


def project_around(start: Path) -> Path:
    """Return the nearest folder with a mark of a project, from `start` upwards, or else `start`."""
    for folder in (start, *start.parents):
        if folder == _home():
            break
        if is_marked(folder):
            return folder
    return start


def is_marked(folder: Path) -> bool:
    """Return whether a folder has the mark of a project. A repository at home is for the user's settings."""
    return folder != _home() and any(os.path.exists(folder / mark) for mark in _PROJECT_MARKS)


def running_script() -> Path | None:
    """Return the file that ``python FILE.py`` or ``python -m`` runs. None for an installed program and a notebook."""
    main = sys.modules.get("__main__")
    file = getattr(main, "__file__", None)
    if file is None:
        return None
    script = Path(file).resolve()
    if getattr(main, "__spec__", None) is not None and _is_of_library(script):
        return None
    return script if script.suffix == ".py" and not script.is_relative_to(Path(sys.prefix).resolve()) else None


def _is_of_library(module: Path) -> bool:
    """Return whether a module is of an installed package, of the standard library, or of ringcast itself.

    Its place then says nothing about the project, as with ``python -m uvicorn``.
    """
    standard_library = Path(contextlib.__file__).resolve().parent
    ringcast = Path(__file__).resolve().parents[1]
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(module.parts)
    return is_installed or module.is_relative_to(standard_library) or module.is_relative_to(ringcast)


def _home() -> Path:
    return Path(os.path.realpath(os.path.expanduser("~")))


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


def project_secret(folder: Path | None = None) -> Path:
    """Return the file of the secret of a project, by default of this one; see `user_secret`."""
    digest = hashlib.sha256(os.fsencode(folder or project_folder())).hexdigest()
    return user_data() / f"{_NAME}-{digest[:16]}"


def working_project() -> Path:
    """Return the project of the working directory, whichever script runs."""
    return project_around(_starting_folder())


def identities_of(folder: Path) -> list[str]:
    """Return texts that stay the same if a project's folder is renamed, and differ for a copy of it.

    Each begins with the folder's inode. That is soon used again after a deletion, so each text also has the time of one
    of the project's own files.
    """
    script = getattr(sys.modules.get("__main__"), "__file__", None)
    files = [folder / "pyproject.toml", folder / ".git" / "config"]
    if script is not None and (path := Path(script).resolve()).is_relative_to(folder):
        files.append(path)
    found: list[str] = []
    for file in files:
        with contextlib.suppress(OSError):
            status = file.stat()
            found.append(f"{folder.stat().st_ino} {status.st_dev} {status.st_ino} {status.st_mtime_ns}")
    return found


@dataclass(frozen=True, slots=True)
class Project:
    """Where a node belongs that names neither its cluster nor a secret.

    Attributes:
        folder: The project's folder.
        secret: The file of the project's secret, which may not exist.
        own_secret: The secret that the node has unless it joins running nodes: that, or the user's.
        former_secret: That of the working directory, under which the same script may have left checkpoints.
        has_store: Whether the node names a store.
        store_file: The SQLite file that the node names, if any. Nodes that name the same one belong together.
    """

    folder: Path
    secret: Path
    own_secret: Path
    former_secret: Path
    has_store: bool
    store_file: Path | None

    @classmethod
    def current(cls, *, has_store: bool, is_on_server: bool, store_file: Path | None) -> Project:
        """Return the project of this process."""
        secret = project_secret()
        own = user_secret() if is_on_server else secret
        return cls(project_folder(), secret, own, project_secret(working_project()), has_store, store_file)

    def identities(self) -> list[str]:
        """Return texts by which the project is recognized in another folder: after a renaming, or by its store."""
        return identities_of(self.folder) + ([] if self.store_file is None else [f"store {self.store_file}"])

    def note_secret_in_use(self, secret: Path) -> None:
        """Tell this project's commands and clients if its nodes have the secret of another project."""
        with contextlib.suppress(OSError, ConfigError):  # The node itself works without the note.
            if secret in (self.secret, user_secret()):
                _note_beside(self.secret).unlink(missing_ok=True)
            else:
                write_private(_note_beside(self.secret), secret.name)


def _note_beside(secret: Path) -> Path:
    return secret.with_name(f"{secret.name}-joined")


def _candidates(cluster: str) -> list[Path]:
    try:
        if cluster != DEFAULT_CLUSTER:
            return [user_secret()]
        own = project_secret()
    except ConfigError:  # the user has no home folder
        return []
    joined: list[Path] = []
    with contextlib.suppress(OSError, ValueError):
        joined.append(own.with_name(_note_beside(own).read_text("utf-8")))
    return [own, *joined, user_secret()]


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
        ". Nodes without a cluster's name are found only from their own project, and this one is "
        f"{project_folder()}: run this in theirs, or set RINGCAST_CLUSTER for both"
    )

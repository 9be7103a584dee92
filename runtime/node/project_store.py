"""Chooses the default store of a project, and keeps the project from data that is another's.

Each project has its *own file*. But a machine may still have the *shared file*, ``default.db``, which all projects used
to have together. It does not say whose rows are whose, and a copy would run each waiting job twice. So a project that
may have data there stays on it, and *claims* each class and shared object before it uses one. The first claim holds.
A node that names that file claims too, but is never refused: the setting is what decides.

A new folder beside one that remains may be a copy or the next release. Only a symbolic link that has led to the other
tells them apart. Without one, the node starts empty and warns.

Here a *name* is that of a durable class in its rows, or stands for a shared object, as ``queue 'mails'`` does.

Rejected: giving the shared file whole to the first project, after which the others would start empty. A file in the
project's folder, which would be committed, copied with the checkout, and deleted with it.
"""

import contextlib
from collections.abc import Collection
from pathlib import Path

from ringcast.errors import ConfigError, StoreError
from ringcast.logger import get_logger
from ringcast.security.generated_secrets import project_secret
from ringcast.system.own_threads import run_in_own_thread

from ...actors.actor import imported_types
from ..activation.placement.class_names import stored_name
from ..activation.placement.traits import traits_of
from ..durable.rows.row_owners import ProjectClaims, owner_of_row
from ..stores import Store
from ..stores.sqlite.store import SQLiteStore
from ..stores.sqlite.transfer import SQLiteReader
from .default_store import ProjectPlace
from .project_index import ProjectIndex


class ProjectStore:
    """Makes the default store of one node when it is called."""

    def __init__(self, place: ProjectPlace, shared: Path, *, is_named: bool = False) -> None:
        """`is_named` says that a setting has chosen the shared file."""
        self._place = place
        self._shared = shared
        self._is_named = is_named
        self._file = shared if is_named else None
        self._project: str | None = None
        """The project's name in the index, once a call of `admit` has passed."""
        self._claimed: set[str] = set()
        self._left_behind: set[str] | None = None
        """On an own file, the names that have data only in the shared one, and that no other project has claimed."""

    def __call__(self) -> Store:
        """Return the unopened store; see `file` for errors."""
        self._file = self.file()
        return SQLiteStore(self._file)

    def file(self) -> Path:
        """Return the store's file, which may not exist. Raise `StoreError` if the data folder is unusable."""
        if self._file is not None:
            return self._file
        with ProjectIndex.opened(self._shared.parent) as index:
            names = _imported_names()
            return self._choose(index, self._find_project(index, names), names)

    async def admit(self, names: Collection[str]) -> None:
        """Let the node use all these names, or none. The first call chooses the file.

        Raises:
            ConfigError: If the project would use another's data, or start empty although it may have some.
            StoreError: If the data folder is unusable.
        """
        if self._left_behind is not None:
            self._require_none_left_behind(self._left_behind.intersection(names))
        elif self._project is None or not self._claimed.issuperset(names):
            await run_in_own_thread(self._admit, set(names), _imported_names())

    def _admit(self, names: set[str], imported: set[str]) -> None:
        with ProjectIndex.opened(self._shared.parent) as index:
            project = self._project or self._find_project(index, names | imported)
            index.note_links(self._place, project)
            file = self._file or self._choose(index, project, names | imported)
            if file == self._shared:
                if project not in index.claims().values():
                    index.note_first_claims(names | imported, project)
                self._claim(index, project, names)
                self._file = file
            else:
                if not file.exists():
                    self._compare_with_others(index, file, names | imported)
                self._file = file
                at_hand = _readable_names_in(self._shared) - index.claims_of(project).of_others
                self._left_behind = at_hand and at_hand - _readable_names_in(file)

        self._project = project
        if self._left_behind is None:
            self._claimed |= names  # only now, when the claims are committed
        else:
            self._require_none_left_behind(self._left_behind & names)

    @property
    def scope(self) -> str:
        """The project's name, once it is admitted to the shared file by default. Otherwise empty."""
        if self._project is None or self._file != self._shared or self._is_named:
            return ""
        return self._project

    async def claims(self) -> ProjectClaims | None:
        """Return the claims in the shared file, or None on an own file.

        They are read anew each time, because other nodes of the project claim names too.
        """
        return await run_in_own_thread(self._claims) if self.file() == self._shared else None

    def _claims(self) -> ProjectClaims:
        with ProjectIndex.opened(self._shared.parent) as index:
            if self._is_named:  # Each release may have had another folder, so any name may be its own.
                return ProjectClaims(frozenset(index.claims()), frozenset(), frozenset())
            return index.claims_of(self._project or index.project_at(self._place))

    def _find_project(self, index: ProjectIndex, names: set[str]) -> str:
        """Return this place's project. A new folder behind the link of one with these names is its next release."""
        project = index.project_at(self._place)
        former = None if index.has_data(project) else index.behind_links(self._place)
        if former is None:
            return project
        if names.isdisjoint(_readable_names_in(self._shared.with_name(former)) | index.claims_of(former).own):
            return project
        index.replace(project, former, self._place.own_folder)
        return index.project_at(self._place)

    def _choose(self, index: ProjectIndex, project: str, names: set[str]) -> Path:
        own = self._shared.with_name(project)
        if not self._shared.exists():
            index.forget_claims()
            return own
        if own.exists():
            return own

        ended = index.end_of_sharing(self._shared)
        claims = index.claims()
        if project in claims.values():
            return self._shared
        stored = _names_in(self._shared)
        if self._has_run_before(ended):  # It may have data under names that this process has yet to import or use.
            return self._shared if stored & names or stored - claims.keys() else own
        if (self._place.own_folder / ".git").is_file():  # A new worktree has no part in what its checkout has claimed.
            stored -= claims.keys()
        return self._shared if stored & names else own

    def _has_run_before(self, time: float) -> bool:
        """Return whether the project may have run before a Unix time. Its first node has made its secret."""
        for folder in (*self._place.folders, self._place.working_project):
            with contextlib.suppress(FileNotFoundError):
                if project_secret(folder).stat().st_mtime <= time:
                    return True
        return self._place.is_secret_named

    def _claim(self, index: ProjectIndex, project: str, names: set[str]) -> None:
        """Claim names. A refusal undoes the transaction, and so the claims before it."""
        index.end_of_sharing(self._shared)  # before this node writes
        for name in sorted(names):
            if (owner := index.claim(name, project)) != project and not self._is_named:
                folder = self._place.own_folder
                raise ConfigError(
                    f"the project {folder} cannot use {name} in the default store that it shares with other projects, "
                    f"because the project {index.folders()[owner]} has claimed it. To use that data here too, set "
                    f"RINGCAST_STORE=sqlite:///{self._shared}. To start with an empty store, set "
                    f"RINGCAST_STORE=sqlite:///{folder / 'ringcast.db'}"
                )

    def _require_none_left_behind(self, names: set[str]) -> None:
        if names:
            raise ConfigError(
                f"{min(names)} has no data in the default store of the project {self._place.own_folder}, but has some "
                f"in the one that projects used to share. To use that store, set RINGCAST_STORE=sqlite:///"
                f"{self._shared}. If its data is not this project's, set RINGCAST_STORE=sqlite:///{self._file}"
            )

    def _compare_with_others(self, index: ProjectIndex, file: Path, names: set[str]) -> None:
        """Before an own file is made, look for the project's names in those of the others.

        If such a project still exists, this one is a copy of it. If not, it may have been moved beyond recognition.
        """
        folders = index.folders()
        alike = [other for other in sorted(file.parent.glob("*@*.db")) if names & _readable_names_in(other)]
        if file in alike:  # Another node of this project has made the file just now.
            return
        remaining = [(folders[one.name], one) for one in alike if one.name in folders and folders[one.name].exists()]
        remaining += [(folders[owner], self._shared) for name, owner in index.claims().items() if name in names]
        if remaining:
            folder, other = remaining[0]
            get_logger("ringcast").warning(
                "this project begins with an empty store; to use that of a similar one, set RINGCAST_STORE",
                project=str(self._place.own_folder),
                similar_project=str(folder),
                its_store=f"sqlite:///{other}",
            )
        if remaining or not alike:
            return

        other = max(alike, key=lambda path: path.stat().st_mtime)
        raise ConfigError(
            f"the project {self._place.own_folder} has no default store yet, but the project "
            f"{folders.get(other.name, other.stem)}, whose folder is gone, has data of "
            f"{min(names & _names_in(other))}. If it has moved here, keep its data with "
            f"RINGCAST_STORE=sqlite:///{other}. To start empty, delete that file and those whose names begin like it"
        )


def _imported_names() -> set[str]:
    """Return the names of this process's durable classes. Those that it does not host count too, as others may."""
    classes = imported_types(lambda cls: cls.__is_durable__)
    return {stored_name(actor) for actor in classes if traits_of(actor.name).has_own_rows}


def _names_in(file: Path) -> set[str]:
    """Return the names that have rows in a file. Raise `StoreError` if it cannot be read."""
    rows = SQLiteReader(file).sample_rows(lambda row: owner_of_row(row).prefix) if file.exists() else []
    return {name for row in rows if (name := owner_of_row(row).name)}


def _readable_names_in(file: Path) -> set[str]:
    """Like `_names_in`, for a file whose damage must not stop this project."""
    with contextlib.suppress(StoreError):
        return _names_in(file)
    return set()

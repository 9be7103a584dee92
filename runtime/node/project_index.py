"""The record, beside the default stores, of which one belongs to which project. It is a small SQLite file.

A project is found by *marks*. In this order, they are:

1. The path of the running script, if the working directory is in no marked project, as under cron.
2. The path of a folder inside it that was a project of its own, until ``git init`` or the like marked a parent.
3. The path of its folder. A new checkout in the same place keeps the data.
4. Its `identities_of`, which a renamed folder keeps and a copy lacks.
5. A secret that a setting names. Nodes with that secret form one cluster from any folder, and so need one store.

The symbolic links by which it was reached are marks too, but weak ones: such a link may come to lead anywhere.

It also has the *claims*: which project has which class or shared object in the shared file; see `project_store`.
"""

import contextlib
import os
import re
import sqlite3
import uuid
from collections.abc import Generator, Iterable
from pathlib import Path

from ringcast.errors import NOT_SENT, StoreError
from ringcast.security.generated_secrets import identities_of, project_around

from ..durable.rows.row_owners import ProjectClaims
from .default_store import ProjectPlace

_TABLES = (
    "CREATE TABLE IF NOT EXISTS project (file TEXT PRIMARY KEY, folder BLOB NOT NULL)",
    "CREATE TABLE IF NOT EXISTS mark (kind TEXT, value BLOB, project TEXT NOT NULL, PRIMARY KEY (kind, value))",
    "CREATE TABLE IF NOT EXISTS claim (name BLOB PRIMARY KEY, project TEXT NOT NULL)",
    "CREATE TABLE IF NOT EXISTS first_claim (name BLOB, project TEXT)",
    "CREATE TABLE IF NOT EXISTS sharing (one INTEGER PRIMARY KEY, ended REAL NOT NULL)",
)
"""Paths and names are bytes, because they may have lone surrogates."""

_BUSY = 10.0
"""Seconds to wait for another process's transaction."""

_IDENTITIES_MAX = 32
"""How many identities of a project are kept. Each edit of a script adds one."""


class ProjectIndex:
    """The record during one transaction. A project is known by the name of its own file."""

    def __init__(self, connection: sqlite3.Connection, stores: Path) -> None:
        self._connection = connection
        self._stores = stores

    @classmethod
    @contextlib.contextmanager
    def opened(cls, folder: Path) -> Generator[ProjectIndex]:
        """Hold the record in a folder exclusively. Raise `StoreError` if it is unusable."""
        path = folder / "projects.index"
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            connection = sqlite3.connect(path, isolation_level=None, timeout=_BUSY)
            with contextlib.closing(connection), connection:
                connection.execute("BEGIN IMMEDIATE")
                for table in _TABLES:
                    connection.execute(table)
                yield cls(connection, folder)
        except (sqlite3.Error, OSError) as error:
            raise StoreError(
                f"the default store cannot be opened, because {path} is unusable: {error}. Set XDG_DATA_HOME to a "
                "folder that can be written, or name a store with RINGCAST_STORE",
                certainty=NOT_SENT,
            ) from error

    def project_at(self, place: ProjectPlace) -> str:
        """Return the project that has one of a process's marks, or else a new one, and bring its marks up to date."""
        project = self._find(place)
        if project is None:
            stem = re.sub(r"[^\w-]", "_", place.own_folder.name, flags=re.ASCII)[:60]
            project = f"{stem}@{uuid.uuid4().hex[:8]}.db"  # The file of a named cluster has no "@".
            self._settle(project, place.own_folder)

        folder = self.folders()[project]
        if folder in place.folders:
            self._renew_identities(project, folder)
            if place.script is not None and place.script.is_relative_to(folder):
                self._mark("script", place.script, project)
        for tag in place.tags:
            self._mark("secret", tag, project)
        return project

    def _find(self, place: ProjectPlace) -> str | None:
        if place.script is not None and place.is_adrift and (project := self._marked("script", place.script)):
            return project
        if project := self._enclosed(place):
            return project
        for folder in place.folders:
            if project := self._marked("folder", folder):
                return project
        for folder in place.folders:
            for identity in identities_of(folder):
                if project := self._marked("identity", identity):
                    self._settle(project, folder)
                    return project
        for tag in place.tags if place.is_secret_named else ():
            if project := self._marked("secret", tag):
                return project
        return None

    def _enclosed(self, place: ProjectPlace) -> str | None:
        """Return the project of an unmarked folder that has data, and has since become part of this project's folder.

        The only such project becomes that of the whole folder. Stores cannot be merged, so if there are several, or the
        whole folder has data too, each stays with the programs that run in its folder.
        """
        whole = place.own_folder
        inside = {
            folder: project
            for project, folder in self.folders().items()
            if whole in folder.parents
            and os.path.isdir(folder)
            and project_around(folder) == whole
            and self.has_data(project)
        }
        of_whole = self._marked("folder", whole)
        if len(inside) == 1 and (of_whole is None or not self.has_data(of_whole)):
            [project] = inside.values()
            self.replace(of_whole, project, whole)
            return project

        of_script = None if place.script is None else self._marked("script", place.script)
        if of_script in inside.values():
            return of_script
        return next((inside[folder] for folder in place.origins if folder in inside), None)

    def has_data(self, project: str) -> bool:
        """Return whether a project has a file or a claim. A command may have recorded one that has neither."""
        return (self._stores / project).exists() or project in self.claims().values()

    def replace(self, empty: str | None, project: str, folder: Path) -> None:
        """Move a project into the folder of one that has no data."""
        self._connection.execute("DELETE FROM mark WHERE project = ?", (empty,))
        self._settle(project, folder)

    def note_links(self, place: ProjectPlace, project: str) -> None:
        """Record that a process's links lead to this project now."""
        marks = [(os.fsencode(link), project) for link in place.links]
        self._connection.executemany("INSERT OR REPLACE INTO mark VALUES ('link', ?, ?)", marks)

    def behind_links(self, place: ProjectPlace) -> str | None:
        """Return the project to which one of a process's links has last led."""
        return next(filter(None, (self._marked("link", link) for link in place.links)), None)

    def _settle(self, project: str, folder: Path) -> None:
        """Record a project's folder. Whatever comes to be in its former one is another project."""
        self._connection.execute("INSERT OR REPLACE INTO project VALUES (?, ?)", (project, os.fsencode(folder)))
        paths = "DELETE FROM mark WHERE project = ? AND kind IN ('folder', 'script', 'link')"
        self._connection.execute(paths, (project,))
        self._mark("folder", folder, project)

    def _renew_identities(self, project: str, folder: Path) -> None:
        """Add the present identities. Forget the oldest, and those of a folder that has made way for this one."""
        identities = identities_of(folder)
        for identity in identities:
            self._mark("identity", identity, project)

        inodes = {os.fsencode(identity).partition(b" ")[0] for identity in identities}
        query = "SELECT rowid, value FROM mark WHERE kind = 'identity' AND project = ? ORDER BY rowid DESC"
        for age, (row, value) in enumerate(self._connection.execute(query, (project,)).fetchall()):
            if age >= _IDENTITIES_MAX or (inodes and value.partition(b" ")[0] not in inodes):
                self._connection.execute("DELETE FROM mark WHERE rowid = ?", (row,))

    def _mark(self, kind: str, value: str | Path, project: str) -> None:
        self._connection.execute("INSERT OR IGNORE INTO mark VALUES (?, ?, ?)", (kind, os.fsencode(value), project))

    def _marked(self, kind: str, value: str | Path) -> str | None:
        query = "SELECT project FROM mark WHERE kind = ? AND value = ?"
        found = self._connection.execute(query, (kind, os.fsencode(value))).fetchone()
        return None if found is None else str(found[0])

    def folders(self) -> dict[str, Path]:
        """Return the folder in which each project was last seen."""
        return {file: Path(os.fsdecode(folder)) for file, folder in self._connection.execute("SELECT * FROM project")}

    def claims(self) -> dict[str, str]:
        """Return the project of each claimed name."""
        rows = self._connection.execute("SELECT * FROM claim")
        return {name.decode("utf-8", "surrogatepass"): project for name, project in rows}

    def claims_of(self, project: str) -> ProjectClaims:
        """Return the claims as one project sees them."""
        claims = self.claims()
        own = frozenset(name for name, owner in claims.items() if owner == project)
        rows = self._connection.execute("SELECT name FROM first_claim WHERE project = ?", (project,))
        first = frozenset(name.decode("utf-8", "surrogatepass") for (name,) in rows)
        return ProjectClaims(own, frozenset(claims) - own, first if own else frozenset())

    def note_first_claims(self, names: Iterable[str], project: str) -> None:
        """Record the names with which a project first comes to the shared file."""
        rows = [(name.encode("utf-8", "surrogatepass"), project) for name in names]
        self._connection.execute("DELETE FROM first_claim WHERE project = ?", (project,))
        self._connection.executemany("INSERT INTO first_claim VALUES (?, ?)", rows)

    def claim(self, name: str, project: str) -> str:
        """Give a name to a project, unless another has it. Return the one that has it."""
        encoded = name.encode("utf-8", "surrogatepass")
        self._connection.execute("INSERT OR IGNORE INTO claim VALUES (?, ?)", (encoded, project))
        return str(self._connection.execute("SELECT project FROM claim WHERE name = ?", (encoded,)).fetchone()[0])

    def forget_claims(self) -> None:
        """Forget all that is known of the shared file, which was deleted."""
        self._connection.execute("DELETE FROM claim WHERE true")
        self._connection.execute("DELETE FROM sharing WHERE true")

    def end_of_sharing(self, shared: Path) -> float:
        """Return the Unix time of the shared file's last change, as it was at the first call."""
        changed = [0.0]
        for file in (shared, Path(f"{shared}-wal")):
            with contextlib.suppress(FileNotFoundError):
                changed.append(file.stat().st_mtime)
        self._connection.execute("INSERT OR IGNORE INTO sharing VALUES (1, ?)", (max(changed),))
        return float(self._connection.execute("SELECT ended FROM sharing").fetchone()[0])

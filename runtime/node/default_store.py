"""The store of a node that was given none: a file in the user's data folder. It is refused where it would not last.

A named cluster has one such file. Otherwise each project has its own; see `project_store`.
"""

import contextlib
import hashlib
import os
import sys
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import quote

from ringcast.errors import ConfigError, StoreError
from ringcast.security.generated_secrets import (
    is_marked,
    project_around,
    project_folder,
    running_script,
    working_project,
)
from ringcast.security.private import user_data, usual_data
from ringcast.system.mounts import Mount, mount_of

from ..checkpoints.folders import default_root
from ..durable.access.borrowing.lenders import no_store_error
from ..stores import Store

if TYPE_CHECKING:
    from ringcast.security.trust import Trust

    from ..durable.rows.row_owners import ProjectClaims
    from .project_store import ProjectStore

_PLATFORMS = (
    "AWS_LAMBDA_FUNCTION_NAME",
    "CLOUD_RUN_JOB",
    "CONTAINER_APP_JOB_NAME",
    "CONTAINER_APP_NAME",
    "DYNO",
    "FLY_APP_NAME",
    "GAE_SERVICE",
    "K_SERVICE",
    "KOYEB_APP_NAME",
    "RAILWAY_ENVIRONMENT",
    "RAILWAY_ENVIRONMENT_NAME",
    "RENDER",
    "VERCEL",
    "WEBSITE_SITE_NAME",
)
"""Variables that hosting platforms set."""

_SCHEDULERS = (
    "ECS_CONTAINER_METADATA_URI",
    "ECS_CONTAINER_METADATA_URI_V4",
    "KUBERNETES_SERVICE_HOST",
    "NOMAD_ALLOC_ID",
)
"""Those of platforms that also run development containers and CI."""

_DEVELOPMENT = (
    "CODER",
    "CODESPACES",
    "DEVCONTAINER",
    "GITPOD_WORKSPACE_ID",
    "JPY_PARENT_PID",
    "REMOTE_CONTAINERS",
)
"""Those of development containers and notebooks, which are meant to be thrown away."""

_PIPELINES = "CI", "CODEBUILD_CI"
"""Those of CI. They excuse no node that serves, because production images often keep ``CI=true`` from a build."""


@dataclass(frozen=True, slots=True)
class ProjectPlace:
    """What a process knows of its project. It is noted when the node is made, before any change of directory.

    Attributes:
        own_folder: The folder for which a new store would be made.
        folders: Those whose store it would use, in that order.
        working_project: The project of the working directory.
        script: The running script, if there is one.
        origins: The script's folder and the working directory. Either was the project if no folder had a mark.
        is_adrift: Whether no marked project has the process, so that the script says more than the working directory.
        tags: The discovery tags of its secret.
        is_secret_named: Whether a setting names that secret.
        links: The other paths by which it has reached `own_folder`, such as ``/srv/shop/current``.
    """

    own_folder: Path
    folders: tuple[Path, ...]
    working_project: Path
    script: Path | None
    origins: tuple[Path, ...]
    is_adrift: bool
    tags: tuple[str, ...]
    is_secret_named: bool
    links: tuple[Path, ...]

    @classmethod
    def current(cls, trust: Trust | None) -> ProjectPlace:
        """Return the place of this process. A command has no `trust`."""
        own = project_folder()
        folders = [own]
        script = running_script()
        is_adrift = not is_marked(own)
        if is_adrift and script is not None:
            folders.insert(0, project_around(script.parent))
            if is_marked(folders[0]) or not script.is_relative_to(own):
                own = folders[0]
        is_named = trust is not None and trust.is_named
        tags = trust.tags if trust is not None and (is_named or trust.is_of_project) else ()
        origins = [] if script is None else [script.parent]
        with contextlib.suppress(FileNotFoundError):  # The folder was deleted.
            origins.append(Path.cwd())
        links = _links_to(own)
        return cls(own, tuple(folders), working_project(), script, tuple(origins), is_adrift, tags, is_named, links)


def _links_to(folder: Path) -> tuple[Path, ...]:
    """Return the paths with symbolic links to a folder, by which the shell, the script or Python itself was started."""
    given = os.environ.get("PWD"), getattr(sys.modules.get("__main__"), "__file__", None), sys.executable
    paths = {Path(text) for text in given if text and os.path.isabs(text)}
    around = {one for path in paths for one in (path, *path.parents)} - {folder}
    return tuple(sorted(one for one in around if Path(os.path.realpath(one)) == folder))


@dataclass(frozen=True, slots=True)
class DefaultStore:
    """Makes the default store when it is called.

    Attributes:
        cluster: The cluster's name.
        is_local: Whether the node listens only on the loopback.
        place: The project, unless the cluster is named.
    """

    cluster: str
    is_local: bool
    place: ProjectPlace | None = None

    def __call__(self, node: str = "this node") -> Store:
        """Return the store, or raise `ConfigError` if `node` has no default. Only a limited one then asks for it."""
        if not self.is_local:
            why = (
                "a limited node cannot borrow one: host the class elsewhere, or give this node the cluster's store "
                "with Node(store=…). Several machines can share postgresql://… or redis://…"
            )
            raise no_store_error(node, why)
        from ..stores.sqlite.store import SQLiteStore

        return SQLiteStore(self._file())

    def exists(self) -> bool:
        """Return whether a node has used this store."""
        return self.is_local and self._file().exists()

    def of_project(self) -> ProjectStore | None:
        """Return one node's maker of this store, if it is a project's. Raise `ConfigError` without a home folder."""
        if self.place is None or not self.is_local:
            return None
        from .project_store import ProjectStore  # imported late, like SQLite

        return ProjectStore(self.place, self._file_of_cluster())

    def _file(self) -> Path:
        project = self.of_project()
        return self._file_of_cluster() if project is None else project.file()

    def _file_of_cluster(self) -> Path:
        name = quote(self.cluster, safe=" ")
        if len(name) > 200:  # too long for the name of a file
            name = hashlib.sha256(self.cluster.encode("utf-8", "surrogatepass")).hexdigest()
        return user_data() / "state" / f"{name}.db"

    def refusal(self, *, is_serving: bool) -> str:
        """Return why a node must not save in this store, or an empty string. Commands may still read it."""
        try:
            if not self.is_local or _is_test_run():
                return ""
            file = self._file_of_cluster()
        except ConfigError:  # There is no default store, as its first use will say.
            return ""
        mount = mount_of(file)
        why = "" if mount is None else why_lost(file, mount, os.environ, is_serving=is_serving)
        if not why:
            return ""
        with contextlib.suppress(StoreError):  # only now, because this writes to the data folder
            file = self._file()
        return (
            f"a durable actor or a job needs a store, and the default one would be lost with this container: {why}. "
            "Set RINGCAST_STORE to postgresql://…, or to sqlite:////path on a volume. If its data may be lost, set "
            f"RINGCAST_STORE=sqlite:///{file}"
        )


class DefaultStoreUse:
    """One node's use of the default store, which it makes when it is called."""

    def __init__(self, store: DefaultStore, node: str) -> None:
        self._store = store
        self._node = node

    @cached_property
    def _project(self) -> ProjectStore | None:
        return self._store.of_project()

    def __call__(self) -> Store:
        return self._store(self._node) if self._project is None else self._project()

    async def admit(self, names: Collection[str]) -> None:
        """See `ProjectStore.admit`. The file of a named cluster admits all."""
        if self._project is not None:
            await self._project.admit(names)

    async def claims(self) -> ProjectClaims | None:
        """See `ProjectStore.claims`. The file of a named cluster has none."""
        return None if self._project is None else await self._project.claims()

    @property
    def scope(self) -> str:
        return "" if self._project is None else self._project.scope


def why_lost(file: Path, mount: Mount, environment: Mapping[str, str], *, is_serving: bool) -> str:
    """Return the evidence that a deployment would lose a file on this mount, or an empty string."""
    is_development = _is_any_set(_DEVELOPMENT, environment)
    is_throwaway = is_development or (_is_any_set(_PIPELINES, environment) and not is_serving)
    names = _PLATFORMS if is_throwaway else (*_PLATFORMS, *_SCHEDULERS)
    platform = next((name for name in names if environment.get(name)), None)

    # Heroku gives each dyno an ordinary disk, with the home folder at /app, and discards it.
    is_on_dyno = "DYNO" in environment and file.is_relative_to("/app") and mount.point in ("/", "/app")
    if platform is not None and (mount.is_container_layer or mount.is_scratch or is_on_dyno):
        return f"{platform} is set, and {file.parent} is on no lasting volume"
    if is_serving and mount.is_container_layer and not is_development:
        return f"this node serves, and {file.parent} is on no volume"
    return ""


def _is_any_set(names: tuple[str, ...], environment: Mapping[str, str]) -> bool:
    return any(environment.get(name, "").lower() not in ("", "0", "false") for name in names)


def _is_test_run() -> bool:
    """Return whether pytest has given this process a temporary data folder, or it is ``python -m unittest``."""
    main = getattr(sys.modules.get("__main__"), "__spec__", None)
    return user_data() != usual_data() or getattr(main, "name", "") == "unittest.__main__"


def checkpoint_refusal(*, is_serving: bool) -> str:
    """Return why a node on the loopback must not save checkpoints in the default folder, or an empty string."""
    try:
        if _is_test_run():
            return ""
        folder = default_root()
    except ConfigError, OSError:  # There is no default folder, as the save will say.
        return ""
    mount = mount_of(folder)
    why = "" if mount is None else why_lost(folder / "a file", mount, os.environ, is_serving=is_serving)
    return why and (
        f"checkpoints would be lost with this container, and no other machine can have a copy: {why}. "
        "Set RINGCAST_DATA_DIR to a folder on a volume. If they may be lost, set "
        f"RINGCAST_DATA_DIR={folder.parent / 'node'}"
    )

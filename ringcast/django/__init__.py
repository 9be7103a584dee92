"""The Django app. Add ``"ringcast.django"`` to ``INSTALLED_APPS``, and run ``manage.py migrate``.

Nodes of the project then use Django's PostgreSQL database as their store, and their jobs can use the ORM.
``manage.py ringcast up`` runs such a node, and `send` enqueues a job. `TaskBackend` runs Django's own tasks there.
"""

import re
from importlib import metadata
from importlib.util import find_spec
from typing import TYPE_CHECKING

from ._sending import send

__all__ = ["send"]


def _backport_version() -> str | None:
    """Return the installed version of django-tasks, without importing it. A vendored copy has none."""
    try:
        return metadata.version("django-tasks")
    except metadata.PackageNotFoundError:
        return None


def _has_old_backport(before: tuple[int, int] = (0, 7)) -> bool:
    """Return whether django-tasks is installed in an earlier version, by default one that the backend cannot use."""
    version = _backport_version()
    return version is not None and [int(number) for number in re.findall(r"\d+", version)] < list(before)


def _has_usable_backport() -> bool:
    """Return whether a version that the backend can use is installed, and no module of the project hides it."""
    spec = find_spec("django_tasks")
    is_package = spec is not None and spec.submodule_search_locations is not None
    return is_package and _backport_version() is not None and not _has_old_backport()


# `import *` must not fail in a project that cannot use the backend.
if find_spec("django.tasks") or _has_usable_backport():
    __all__ += ["TaskBackend"]

if TYPE_CHECKING:
    from ._tasks.backend import TaskBackend as TaskBackend
else:

    def __getattr__(name: str) -> object:
        """Import the backend only in the projects that use it."""
        if name != "TaskBackend":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from ._tasks.backend import TaskBackend

        return TaskBackend

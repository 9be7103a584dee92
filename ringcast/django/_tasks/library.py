"""The parts of ``django.tasks``, or before Django 6 those of the backport ``django_tasks``.

A project on Django 6 may use both, as Wagtail does. Both decorators ask the backend for its task class, so all tasks
and results are then Django's own.

Wagtail 7.0 and 7.2 pin backports before 0.12, which have other names and fields. The other modules use Django's.
"""

import dataclasses
import functools
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from .. import _backport_version, _has_old_backport

_PACKAGE = "django.tasks" if find_spec("django.tasks") else "django_tasks"
_NEEDS = "ringcast.django.TaskBackend needs Django 6, or the backport: pip install 'django-tasks>=0.12'"

if not find_spec(_PACKAGE):
    raise ImportError(_NEEDS)
if _PACKAGE == "django_tasks" and _has_old_backport():
    raise ImportError(f"{_NEEDS}. Versions from 0.7 on also work, but django-tasks {_backport_version()} is installed")


def _either(owner: object, name: str, older_name: str) -> Any:
    """Return an attribute that an older backport has under another name."""
    return getattr(owner, name if hasattr(owner, name) else older_name)


base: Any = import_module(f"{_PACKAGE}.base" if find_spec(f"{_PACKAGE}.base") else f"{_PACKAGE}.task")
signals: Any = import_module(f"{_PACKAGE}.signals")
task_backends = _either(import_module(_PACKAGE), "task_backends", "tasks")
BaseTaskBackend: Any = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
ResultDoesNotExist = _either(import_module(f"{_PACKAGE}.exceptions"), "TaskResultDoesNotExist", "ResultDoesNotExist")
normalize_json = _either(base, "normalize_json", "json_normalize")

_statuses = _either(base, "TaskResultStatus", "ResultStatus")
READY = _either(_statuses, "READY", "NEW")
RUNNING = _statuses.RUNNING
SUCCESSFUL = _either(_statuses, "SUCCESSFUL", "SUCCEEDED")
FAILED = _statuses.FAILED

OLDER_TASK_FIELDS = {field.name: None for field in dataclasses.fields(base.Task) if field.name == "enqueue_on_commit"}
"""The extra argument without which older versions of django-tasks, such as 0.9, cannot create a ``Task``.

It is empty for versions whose ``Task`` lacks the field, because a project's subclass may use that name for its own.
"""


class _WithoutMetadata(BaseTaskBackend):  # type: ignore[misc]  # Django has no annotations
    """The base of a backend for the backport 0.11, which alone has metadata, and requires this method."""

    def save_metadata(self, result_id: str, metadata: object) -> None:
        raise NotImplementedError("ringcast stores no metadata of tasks: keep it in a table of your own")


if hasattr(BaseTaskBackend, "save_metadata"):
    BaseTaskBackend = _WithoutMetadata


class _TaskBesideOldBackport(base.Task):  # type: ignore[misc]  # Django has no annotations
    """Django's own ``Task``, which explains why the decorator of a backport before 0.10 cannot create it."""

    __slots__ = ()

    def __init__(self, *args: object, **fields: object) -> None:
        if "enqueue_on_commit" in fields:
            raise TypeError(
                f"django-tasks {_backport_version()} passes 'enqueue_on_commit', which Django's Task does not take. "
                "On Django 6, ringcast.django.TaskBackend needs django-tasks 0.10 or later: "
                "pip install 'django-tasks>=0.10', or import `task` from django.tasks"
            )
        super().__init__(*args, **fields)


class _BesideOldBackport(BaseTaskBackend):  # type: ignore[misc]  # Django has no annotations
    """The base of a backend on Django 6 if such a backport is installed. Tasks of Django's own decorator work there."""

    task_class = _TaskBesideOldBackport


if _PACKAGE == "django.tasks" and _has_old_backport(before=(0, 10)):
    BaseTaskBackend = _BesideOldBackport


@functools.cache
def _field_names(cls: Any, *, init: bool) -> tuple[str, ...]:
    return tuple(field.name for field in dataclasses.fields(cls) if field.init == init)


def instance_of(cls: Any, **values: object) -> Any:
    """Make a ``Task`` or a ``TaskResult`` from those of the values for which this version has a field."""
    instance = cls(**{name: values[name] for name in _field_names(cls, init=True) if name in values})
    for name in _field_names(cls, init=False):
        if name in values:
            object.__setattr__(instance, name, values[name])  # as Django's own backends do
    return instance

"""The modules of ``django.tasks``, or before Django 6 those of the backport ``django_tasks``.

A project on Django 6 may use both, as Wagtail does. Both decorators ask the backend for its task class, so all tasks,
results and signals are then Django's own.
"""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from typing import Any

_PACKAGE = "django.tasks" if find_spec("django.tasks") else "django_tasks"

if not find_spec(_PACKAGE):
    raise ImportError("ringcast.django.TaskBackend needs Django 6, or the backport: pip install 'django-tasks>=0.12'")

task_backends: Any = import_module(_PACKAGE).task_backends
BaseTaskBackend: Any = import_module(f"{_PACKAGE}.backends.base").BaseTaskBackend
base: Any = import_module(f"{_PACKAGE}.base")
exceptions: Any = import_module(f"{_PACKAGE}.exceptions")
signals: Any = import_module(f"{_PACKAGE}.signals")

"""Finds the task that a stored path names. Whoever can insert a row chooses that path, so it is not trusted."""

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any, NamedTuple

from django.apps import apps

from .library import base


class TaskFunction(NamedTuple):
    """A function that ``@task`` has decorated, and whether it takes a context as its first argument."""

    function: Callable[..., Any]
    takes_context: bool = False


def find_task_function(path: str) -> TaskFunction:
    """Return the function of the task at a dotted path.

    If there is no such task, return a function of that name which raises `ImportError`. An attempt then fails like any
    other, and a result can still be read after its task was removed from the code.
    """
    module_name, _, name = path.rpartition(".")
    try:
        task = _import_task(module_name, name)
    except ImportError as error:
        return TaskFunction(_missing_function(module_name, name, error))
    return TaskFunction(task.func, takes_context(task))


def has_task(path: str) -> bool:
    """Return whether this code has a task at a dotted path."""
    module_name, _, name = path.rpartition(".")
    try:
        _import_task(module_name, name)
    except ImportError:
        return False
    return True


def takes_context(task: Any) -> bool:
    """Return whether a ``Task`` takes a context. None does with the backport 0.7."""
    return bool(getattr(task, "takes_context", False))


def _import_task(module_name: str, name: str) -> Any:
    """Import an object that ``@task`` has made. Raise `ImportError` for anything else, which must not be run."""
    parts = module_name.split(".")
    # An app may hide a standard module, such as `profile`.
    is_standard = parts[0] in sys.stdlib_module_names and apps.get_containing_app_config(module_name) is None
    # Importing one of these could start a program, as with `venv.__main__`, and none of them has tasks.
    is_program = is_standard or "__main__" in parts
    if not all(parts) or (is_program and module_name not in sys.modules):
        raise ImportError(f"{module_name!r} is not a module that can have tasks")
    task = getattr(import_module(module_name), name, None)
    # On Django 6, a task has the backport's class if it was declared for one of the backport's own backends.
    backport: Any = sys.modules.get("django_tasks.base", base)
    if not isinstance(task, (base.Task, backport.Task)):
        raise ImportError(f"{module_name} has no {name!r} whose outermost decorator is @task")
    return task


def _missing_function(module_name: str, name: str, error: ImportError) -> Callable[..., Any]:
    def missing(*args: object, **kwargs: object) -> None:
        raise ImportError(
            f"the task {module_name}.{name} cannot be run: {error}. If it is new, deploy it to the workers, and use "
            "`manage.py ringcast runs retry`"
        ) from error

    missing.__module__ = module_name
    missing.__name__ = missing.__qualname__ = name
    return missing

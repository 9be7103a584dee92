"""How a job's function gets into a worker.

Its module's attribute is the job, so pickle would not find the function by name, and would copy it with its globals.
A database engine among them cannot be copied. The worker therefore imports the job and unwraps it. Only a function that
cannot be imported, such as a script's, is sent by value.
"""

import importlib
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any, NamedTuple

from ..packing.functions import is_script

WRAPPERS_MAX = 20
"""How many decorators above ``@job`` are looked through."""


class JobAddress(NamedTuple):
    """Where a function is: below a number of `wrappers`, of which the outermost is an attribute of a module."""

    module: str
    name: str
    wrappers: int


def address_of(job: Any) -> JobAddress | None:
    """Return where a worker finds the function that a job wraps, or None if it must be sent by value."""
    for module, name, found in _candidates(job):
        if is_script(module):
            continue
        for wrappers in range(WRAPPERS_MAX):
            if found is job:
                return JobAddress(module, name, wrappers + 1)
            if found is job.__wrapped__:  # the decorator was called, and its result has another name
                return JobAddress(module, name, wrappers)
            found = getattr(found, "__wrapped__", None)
    return None


def _candidates(job: Any) -> Iterator[tuple[str, str, object]]:
    """Yield the module, the name and the value of the attributes that may lead to a job."""
    name = getattr(job, "__qualname__", "")
    yield job.__module__, name, _attribute(sys.modules.get(job.__module__), name)

    # A decorator below `@job` that does not use `functools.wraps` hides the name, and often the module too.
    if "<" in name:
        for module_name, module in list(sys.modules.items()):
            if type(module) is ModuleType:  # looking into a lazy module would load it
                yield from ((module_name, key, job) for key, value in list(vars(module).items()) if value is job)


def _attribute(found: object, dotted_name: str) -> Any:
    for name in dotted_name.split("."):
        found = getattr(found, name, None)
    return found


def import_function(module: str, name: str, wrappers: int) -> object:
    """In a worker, return the function at a `JobAddress`."""
    found = _attribute(importlib.import_module(module), name)
    if found is None:
        raise ImportError(
            f"importing {module} in a worker process does not define the job {name}: "
            "define it at the top level of that module",
            name=module,
        )
    for _ in range(wrappers):
        found = found.__wrapped__
    return found


def received_function(function: object) -> object:
    """In a worker, return a function that was sent by value."""
    return function

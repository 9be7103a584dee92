"""Refuses two jobs of one module with the same name, as a copied decorator leaves them.

The later one would run in place of the other. But a function that was renamed before a reload, or in a notebook's
cell, rightly takes the name over. So two definitions conflict only if one execution of one file has made both.
"""

import inspect
from collections.abc import Callable
from typing import Any, NamedTuple


class _NameHolder(NamedTuple):
    """The function that has a job's name, and where it comes from."""

    function: str
    module: str
    file: str
    spec: object
    """The module's ``__spec__``, which each reload replaces."""


_holders: dict[str, _NameHolder] = {}
"""By the job's name."""


def claim_name(name: str, function: Callable[..., Any]) -> None:
    """Record that a function has a job's name.

    Raises:
        TypeError: If another function of its module has the name.
    """
    function = inspect.unwrap(function)
    if not inspect.isfunction(function):
        return
    namespace = function.__globals__
    new = _NameHolder(function.__name__, function.__module__, inspect.getfile(function), namespace.get("__spec__"))
    old = _holders.get(name, new)
    is_same_execution = (old.module, old.file) == (new.module, new.file) and old.spec is new.spec
    if is_same_execution and old.function != new.function and old.function in namespace:
        raise TypeError(
            f"{old.function} and {new.function} both have @job(name={name!r}), so one would run in place of the "
            f"other: give each its own name. If it was renamed in an interactive session, run `del {old.function}`"
        )
    _holders[name] = new

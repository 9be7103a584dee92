"""What a callable for a worker is: its function, its name, and whether it is async."""

import inspect
from functools import partial
from typing import Any

from ...actors.naming import MAIN_MODULES, main_module_name


def unwrapped(fn: Any) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Return the function and the arguments of a `partial`; for any other callable, itself without arguments."""
    return (fn.func, fn.args, fn.keywords) if fn.__class__ is partial else (fn, (), {})


def name_of(fn: object) -> str:
    """Return ``module:qualname`` of a function, or of the class of another callable."""
    inner = unwrapped(fn)[0]
    named: Any = inner if hasattr(inner, "__qualname__") else inner.__class__
    module = getattr(named, "__module__", None) or "builtins"
    if module in MAIN_MODULES:
        module = main_module_name() or module  # the name under which other nodes import the script
    return f"{module}:{named.__qualname__}"


def is_async(fn: object) -> bool:
    """Return whether `fn` is an ``async def`` function, or an object with such a ``__call__``."""
    return inspect.iscoroutinefunction(fn) or inspect.iscoroutinefunction(unwrapped(fn)[0].__class__.__call__)

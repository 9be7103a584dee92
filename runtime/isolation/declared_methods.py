"""Makes ``call(Supply.switch_off)`` run the object's own method, if `Supply` only declares it.

A call runs exactly the function that it is given. An abstract method, or a method of a protocol, usually has an empty
body, and the call would succeed without any effect. Such a method is therefore looked up on the object, by its name.
One that has an implementation runs as it is given.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable
from types import FunctionType
from typing import Any

from ringcast.interpreter.instructions import has_implementation

from ..workers.callables import unwrapped
from ..workers.dedicated.requests import call_method

Call = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]
"""A function, its arguments after the object, and its keywords."""


def dispatched(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call:
    """Return the call to send to the process."""
    method, bound_args, bound_kwargs = unwrapped(function)
    # With positional arguments in a `partial`, the object is not the method's ``self``.
    if not bound_args and _is_method(method) and _is_declaration(method):
        return call_method, (method.__name__, *args), bound_kwargs | kwargs
    return function, args, kwargs


def _is_method(function: object) -> bool:
    """Return whether a function was defined in the body of a class."""
    if type(function) is not FunctionType:
        return False
    owner, _, _ = function.__qualname__.rpartition(".")
    return bool(owner) and not owner.endswith(">")  # such as "<locals>"


@functools.lru_cache(maxsize=1024)
def _is_declaration(method: FunctionType) -> bool:
    """Return whether a method has no implementation, and is abstract or belongs to a protocol."""
    if has_implementation(inspect.unwrap(method)):
        return False
    if getattr(method, "__isabstractmethod__", False):
        return True
    # A function does not know its class. But every protocol, even a local one, derives directly from `Protocol`.
    modules = [sys.modules[name] for name in ("typing", "typing_extensions") if name in sys.modules]
    protocols: list[type] = [protocol for module in modules for protocol in module.Protocol.__subclasses__()]
    return any(vars(protocol).get(method.__name__) is method for protocol in protocols)

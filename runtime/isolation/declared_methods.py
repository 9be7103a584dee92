"""Makes ``call(Driver.read)`` do what ``driver.read()`` does, so that the method of a subclass or of a fake runs.

A method is looked up on the object, by its name. If the object has none, the given one runs, as a protocol's
implementation can on any object. But an empty body would then succeed without any effect, so an abstract method or a
protocol's that has no implementation raises `AttributeError`. A function that is no method runs as it is given.
"""

import functools
import inspect
import sys
from collections.abc import Callable, Iterator
from types import FunctionType, MethodDescriptorType, WrapperDescriptorType
from typing import Any

from ringcast.interpreter.instructions import has_implementation

from ..workers.callables import unwrapped
from ..workers.dedicated.requests import OwnMethod, call_method

Call = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]
"""A function, its arguments after the object, and its keywords."""


def dispatched(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], factory: object) -> Call:
    """Return the call to send to the process, whose object `factory` has made."""
    method, bound_args, bound_kwargs = unwrapped(function)
    # With positional arguments in a `partial`, the object is not the method's ``self``.
    name = None if bound_args else _method_name(method, factory)
    if name is None:
        return function, args, kwargs
    if type(method) is FunctionType and _is_declaration(method):
        return call_method, (name, *args), bound_kwargs | kwargs
    return OwnMethod(name, method), args, bound_kwargs | kwargs


def _method_name(function: Any, factory: object) -> str | None:
    """Return the name under which a class has a function as a method, or None if it is no method."""
    if isinstance(function, MethodDescriptorType | WrapperDescriptorType):  # written in C
        return function.__name__
    if inspect.ismethod(function) or not hasattr(function.__class__, "__get__"):  # it is bound already, or never is
        return None
    owner, _, name = getattr(function, "__qualname__", "").rpartition(".")
    if owner and not owner.endswith(">") and _is_in_a_class(function, name):  # not "<locals>"
        return name
    # A decorator without `functools.wraps` hides the name. Searching all classes for each lambda would be too slow.
    for cls in factory.__mro__[:-1] if isinstance(factory, type) else ():
        for attribute, value in vars(cls).items():
            if value is function:
                return attribute
    return None


@functools.lru_cache(maxsize=1024)
def _is_in_a_class(function: object, name: str) -> bool:
    """Return whether some class has a function under a name, and not inside a `staticmethod` or a `property`.

    A function does not know its class, and the name of a local class or of one that was sent by value leads nowhere.
    """
    return any(vars(cls).get(name) is function for cls in _all_classes())


def _all_classes() -> Iterator[type]:
    seen: set[int] = set()
    waiting: list[type] = [object]
    while waiting:
        cls = waiting.pop()
        if id(cls) not in seen:
            seen.add(id(cls))
            waiting += type.__subclasses__(cls)
            yield cls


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

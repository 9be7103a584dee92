"""cloudpickle's pickler, extended to annotations that cannot be evaluated.

Since Python 3.14 an annotation may name a type that is imported only for type checkers. cloudpickle evaluates the
annotations of every function that it sends by value, and would raise `NameError`. This pickler sends them as strings.

Import this module lazily: cloudpickle is slow to import.
"""

from __future__ import annotations

import io
import pickle
import sys
from types import FunctionType
from typing import Any, cast

import cloudpickle

from .naming import import_class, released_name

__all__ = ["ByValuePickler", "dumps"]

if sys.version_info >= (3, 14):
    from annotationlib import Format, ForwardRef, get_annotations

    def _with_string_annotations(function: FunctionType) -> FunctionType:
        """Return a copy of `function` whose annotations are strings."""
        copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
        for name in ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__"):
            setattr(copy, name, getattr(function, name))
        copy.__annotations__ = get_annotations(function, format=Format.STRING)
        return copy


class ByValuePickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles functions and classes by value if other processes cannot import them."""

    def reducer_override(self, obj: object) -> Any:
        """Reduce `obj` as cloudpickle does, except for moved ringcast classes and unresolved annotations."""
        if isinstance(obj, type) and (name := released_name(obj)):
            return import_class, (name,)  # every release has this function, and resolves this name
        if isinstance(obj, FunctionType) and obj.__module__ == "ringcast.runtime.failures":
            return NotImplemented  # by name; cloudpickle would send it by value unless that module is imported
        reduce = cast("Any", super()).reducer_override
        if sys.version_info >= (3, 14):
            if type(obj) is ForwardRef:  # as in a dataclass field; it refers to all globals of its module
                return ForwardRef, (obj.__forward_arg__,)
            if isinstance(obj, FunctionType):
                try:
                    return reduce(obj)
                except Exception:  # an annotation can raise anything; an unrelated error recurs for the copy
                    return reduce(_with_string_annotations(obj))
        return reduce(obj)


def dumps(value: object) -> bytes:
    """Pickle `value` with a `ByValuePickler`."""
    target = io.BytesIO()
    cast("Any", ByValuePickler(target, protocol=pickle.HIGHEST_PROTOCOL)).dump(value)
    return target.getvalue()

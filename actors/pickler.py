"""cloudpickle's pickler, extended to lazy imports, and to annotations that cannot be evaluated.

An annotation may name a type that is imported only for type checkers. cloudpickle evaluates the annotations of
every function that it sends by value, and would raise `NameError`. This pickler sends them as strings.

A global that a ``lazy import`` has bound stays lazy on both sides.

Import this module lazily: cloudpickle is slow to import.
"""

import functools
import importlib
import io
import operator
import pickle
import sys
from annotationlib import Format, ForwardRef, get_annotations
from types import FunctionType, ModuleType
from typing import Any, cast

import cloudpickle

from ringcast.interpreter.annotate_functions import annotates_method, with_used_class_attributes
from ringcast.interpreter.lazy_imports import new_placeholder, target_of
from ringcast.legacy.class_paths import FORMER_MODULES

from .naming import StandInType, import_class, released_name, wire_name
from .pickled_call import PickledCall


def _with_string_annotations(function: FunctionType) -> FunctionType:
    """Return a copy of `function` whose annotations are strings."""
    copy = FunctionType(function.__code__, function.__globals__, closure=function.__closure__)
    for name in ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = get_annotations(function, format=Format.STRING)
    return copy


def _imported_name(value: object) -> str | None:
    """Return the name under which a module is imported, or None for any other value.

    cloudpickle knows only modules of the exact type. Libraries use subclasses, as for ``torch.backends.cudnn``.
    """
    if not issubclass(type(value), ModuleType):
        return None
    name = object.__getattribute__(value, "__dict__").get("__name__")  # without waking one that loads lazily
    return name if type(name) is str and sys.modules.get(name) is value else None


class ByValuePickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles functions and classes by value if other processes cannot import them."""

    def reducer_override(self, obj: object) -> Any:
        """Reduce as cloudpickle does, except for moved classes, modules, lazy imports and unresolved annotations."""
        if isinstance(obj, type) and (name := released_name(obj)):
            return import_class, (name,)  # every release has this function, and resolves this name
        if type(obj) is StandInType:
            return import_class, (wire_name(obj),)
        if type(obj) is not ModuleType and (name := _imported_name(obj)):
            return importlib.import_module, (name,)
        if isinstance(obj, FunctionType) and obj.__module__ in FORMER_MODULES:
            return NotImplemented  # by name; cloudpickle would send it by value unless that module is imported
        reduce = cast("Any", super()).reducer_override
        if type(obj) is ForwardRef:  # as in a dataclass field; it refers to all globals of its module
            return ForwardRef, (obj.__forward_arg__,)
        if (target := target_of(obj)) is not None:
            return new_placeholder, tuple(target)
        if isinstance(obj, FunctionType):
            if annotates_method(obj) and reduce(obj) is not NotImplemented:
                return reduce(with_used_class_attributes(obj))
            try:
                return reduce(obj)
            except Exception:  # an annotation can raise anything; an unrelated error recurs for the copy
                return reduce(_with_string_annotations(obj))
        reduced = reduce(obj)
        if isinstance(obj, type) and reduced is not NotImplemented and hasattr(obj, "__struct_config__"):
            return _with_struct_fields(obj, reduced)
        return reduced


_STRUCT_OPTIONS = (
    *("frozen", "eq", "order", "dict", "weakref", "repr_omit_defaults"),
    *("array_like", "omit_defaults", "forbid_unknown_fields", "tag", "tag_field"),
)


def _with_struct_fields(cls: Any, reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Correct the reduction of a msgspec Struct class.

    cloudpickle creates an empty class and then fills it in, but a Struct's fields are fixed when it is created.
    """
    msgspec: Any = sys.modules["msgspec"]
    make, (metaclass, name, bases, body, *tracking), (attributes, slots), *rest = reduced
    fields = cls.__struct_fields__
    body = {**body, "__annotations__": dict.fromkeys(fields, Any)}
    for field, default in zip(reversed(fields), reversed(cls.__struct_defaults__), strict=False):
        if default.__class__ is msgspec._core.Factory:
            body[field] = PickledCall(functools.partial(msgspec.field, default_factory=default.factory))
        elif default is not msgspec.NODEFAULT:
            body[field] = default
    if "__post_init__" in attributes:  # looked up at creation, when the method, which may use the class, cannot exist
        body["__post_init__"] = operator.methodcaller("__post_init__")
    options = {option: getattr(cls.__struct_config__, option) for option in _STRUCT_OPTIONS}
    options["rename"] = dict(zip(fields, cls.__struct_encode_fields__, strict=True))
    options["kw_only"] = len(cls.__match_args__) < len(fields)
    kept = {key: it for key, it in attributes.items() if key not in fields and not key.startswith("__msgspec")}
    return make, (functools.partial(metaclass, **options), name, bases, body, *tracking), (kept, slots), *rest


def dumps(value: object) -> bytes:
    """Pickle `value` with a `ByValuePickler`."""
    target = io.BytesIO()
    cast("Any", ByValuePickler(target, protocol=pickle.HIGHEST_PROTOCOL)).dump(value)
    return target.getvalue()

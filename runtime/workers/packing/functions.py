"""Serialization of task functions: when a cached pickle is still valid, and what travels by value."""

import contextlib
import functools
import os
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import SourceFileLoader
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, cast

import cloudpickle

from ringcast.interpreter.code_objects import checksum_of, checksum_of_sets, names_in
from ringcast.interpreter.lazy_imports import LAZY_IMPORT, new_placeholder, submodules_within_reach, target_of
from ringcast.legacy.class_paths import FORMER_MODULES

from ....actors.naming import MAIN_MODULES
from ..application.importer import LOCAL, SentLoader, source_of
from ..application.sources import is_sourceless
from ..callables import unwrapped
from ..payloads import NUMBERS

_CONSTANT_TYPES = NUMBERS | {str, bytes, ModuleType, LAZY_IMPORT}


def captured(fn: Any) -> list[object] | None:
    """Return the objects that determine a function's pickle, or None if any of them is mutable.

    While this returns the same objects, the function need not be pickled again, which takes longer than a small task.
    """
    found: list[Any] = [fn]
    expanded: set[int] = set()
    for value in found:  # grows while it is read
        value_type = value.__class__
        if value_type in _CONSTANT_TYPES or value_type is CodeType or id(value) in expanded or _is_importable(value):
            continue
        if value_type is not FunctionType or value.__closure__ or value.__dict__ or value.__kwdefaults__:
            return None
        expanded.add(id(value))
        found.append(value.__code__)
        found += value.__defaults__ or ()
        found += map(value.__globals__.get, names_in(value.__code__))
    return found


def is_script(module: object) -> bool:
    """Return whether the functions and classes of a module travel by value, because workers do not import it."""
    if module in MAIN_MODULES or is_sourceless(module):
        return True
    return module in cast("Any", cloudpickle).list_registry_pickle_by_value()


def reduce_sourceless(pickler: Any, value: Any) -> Any:
    """Return the reduction by value of a module that was made in memory, or of its function or class, or None."""
    library = cast("Any", cloudpickle).cloudpickle
    if type(value) is ModuleType and is_sourceless(value.__name__):
        names = {name: part for name, part in vars(value).items() if name != "__builtins__"}
        return library.dynamic_subimport, (value.__name__, names)
    if isinstance(value, FunctionType | type) and is_sourceless(value.__module__):
        if isinstance(value, type):
            return library._dynamic_class_reduce(value)
        return pickler._dynamic_function_reduce(value)
    return None


def add_lazy_submodules(fn: FunctionType, reduced: tuple[Any, ...]) -> None:
    """Have the worker repeat each ``lazy import a.b`` that a function needs. Its globals show only ``a``."""
    if LAZY_IMPORT is None:
        return
    # cloudpickle's reduction is (make, arguments, (attributes, slots), ...). It loads the submodules and drops them.
    slots = reduced[2][1]
    for value in slots["__globals__"].values():
        if (target := target_of(value)) is not None:
            package = f"{target.module}.{target.attribute}" if target.attribute else target.module.partition(".")[0]
        elif type(value) is ModuleType:
            package = value.__name__
        else:
            continue
        # For a module, cloudpickle itself adds those that are imported.
        submodules = submodules_within_reach(package, names_in(fn.__code__), with_imported=target is not None)
        slots["_cloudpickle_submodules"] += map(_LazySubmodule, submodules)


class _LazySubmodule:
    """Makes a ``lazy import`` of a module when it is unpickled."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __reduce__(self) -> tuple[Any, ...]:
        return new_placeholder, (self._name, None)


def _is_importable(value: object) -> bool:
    """Return whether a value is a function or a class that a worker can find by its name."""
    if not isinstance(value, (BuiltinFunctionType, FunctionType, type)):
        return False
    if not isinstance(value, BuiltinFunctionType) and is_script(value.__module__):
        return False
    return getattr(sys.modules.get(value.__module__), value.__name__, None) is value


def digest_of(fn: object) -> str:
    """Return ``python:checksums`` for the code of a function that travels by name, and otherwise an empty string."""
    inner = unwrapped(fn)[0]
    if type(inner) is not FunctionType or not _is_importable(inner) or not _is_comparable(inner):
        return ""
    return _digest_of_code(inner.__code__)


def _digest_of_code(code: CodeType) -> str:
    return f"{sys.hexversion}-{sys.flags.optimize}:{checksum_of(code)}+{checksum_of_sets(code)}"


def without_sets(digest: str) -> str:
    """Return a digest as a node of 0.12 has it for the same code. Until 0.14."""
    return digest.partition("+")[0]


def _is_comparable(fn: FunctionType) -> bool:
    """Return whether a function should have the same code on all nodes.

    That is not so for the wrapper of another module's decorator, for code that an import hook has rewritten, as pytest
    does, or in a module of which each machine keeps its own.
    """
    spec = fn.__globals__.get("__spec__")
    if spec is None or spec.name != fn.__module__:
        return False
    if not isinstance(spec.loader, SourceFileLoader) or _rewrites(spec.loader):
        return False
    return LOCAL.search(source_of(spec) or b"") is None


@functools.lru_cache(maxsize=256)
def _rewrites(loader: SourceFileLoader) -> bool:
    """Return whether a module's loader compiles it to other code than Python does.

    Its class does not tell: once a library has used beartype's hook, as FastMCP does, that loads every later module.
    """
    if type(loader) in (SourceFileLoader, SentLoader):
        return False
    plain = SourceFileLoader(loader.name, loader.path)
    try:
        # This comes first, because outside of an import `get_code` may put a hook's code into Python's own cache.
        source = plain.get_data(plain.path)
        if loader.source_to_code(source, plain.path) != plain.source_to_code(source, plain.path):
            return True
        return loader.get_code(plain.name) != plain.get_code(plain.name)
    except Exception:  # the file has been removed or is half edited, or only this loader can read it
        return True


def differs(fn: object, digest: str) -> bool:
    """Return whether the code of `fn` is known to differ from the code with this digest."""
    inner = unwrapped(fn)[0] if digest else None
    if type(inner) is not FunctionType:
        return False
    own = _digest_of_code(inner.__code__)
    if digest in (own, without_sets(own)):
        return False  # the usual case, which reads no file
    # Bytecode can be compared only between equal versions of Python.
    return digest_of(inner).partition(":")[0] == digest.partition(":")[0]


def own_modules(missing: str) -> list[str]:
    """Return the application's imported modules in or below `missing`. Installed libraries are never among them."""
    if missing.partition(".")[0] in {*sys.stdlib_module_names, "ringcast"}:
        return []
    files = {
        name: getattr(module, "__file__", None) or ".py"
        for name, module in list(sys.modules.items())
        if f"{name}.".startswith(f"{missing}.") and getattr(module, "__name__", None) == name
    }
    are_all_own = all(file.endswith(".py") and f"-packages{os.sep}" not in file for file in files.values())
    return list(files) if are_all_own else []


@contextlib.contextmanager
def by_value(names: Iterable[str]) -> Iterator[None]:
    """Pickle the functions and classes of these modules by value inside the block."""
    library = cast("Any", cloudpickle)
    registered = library.list_registry_pickle_by_value()
    with contextlib.ExitStack() as stack:
        for name in names:
            if name in sys.modules and name not in registered:
                library.register_pickle_by_value(sys.modules[name])
                stack.callback(library.unregister_pickle_by_value, sys.modules[name])
        yield


def is_cached(fn: object) -> bool:
    """Return whether a value is a function with `functools.lru_cache`."""
    # The class has no public name, so it is taken from a function that is known to be cached.
    return type(fn) is type(names_in)


def reduce_cached(fn: Any) -> tuple[Any, ...] | None:
    """Return the reduction of a `functools.lru_cache` function that must travel by value, which cloudpickle lacks."""
    if not is_cached(fn) or fn.__module__ in FORMER_MODULES:
        return None
    is_named = fn.__module__ in sys.modules and not is_script(fn.__module__) and "<locals>" not in fn.__qualname__
    return None if is_named else (_cached, (fn.__wrapped__, fn.cache_parameters()))


def _cached(fn: Any, parameters: dict[str, Any]) -> object:
    """Wrap a received function in a new cache. Pickles refer to this function by its name."""
    return functools.lru_cache(parameters["maxsize"], parameters["typed"])(fn)

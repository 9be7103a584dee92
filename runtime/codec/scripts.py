"""Classes that are defined in a script, for receivers that have not imported it.

Importing the script would run it a second time. The sender therefore attaches the class's *definition*, a by-value
pickle. A receiver that has the script uses its own class. Any other loads the definition and uses that class under the
same name, so values return to the script as instances of the original.
"""

import contextlib
import functools
import io
import pickle
import re
import sys
import weakref
from collections.abc import Callable
from typing import Any, cast

from ringcast.errors import CodecError

from ...actors.bytecode import stamped, unstamped
from ...actors.naming import (
    MAIN_MODULES,
    RenamingUnpickler,
    adopted_names,
    fallback_name,
    file_of,
    find_class,
    import_class,
    importable_name,
    main_module_name,
)

DEFINITION_MAX = 1 << 18
"""Maximum size of a definition in bytes. It includes the globals that the class's methods use."""

_MAIN_GUARD = re.compile(rb"^if\b.*\b__main__\b", re.MULTILINE)

_definitions: weakref.WeakKeyDictionary[type, bytes] = weakref.WeakKeyDictionary()

adopted: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()
"""The classes of other processes' scripts, in the version that was received last."""


Selection = Callable[[type], str | None]
"""Returns the name of a class that is to be sent with its definition, and None for any other."""


def script_name(cls: type) -> str | None:
    """Return the name of a top-level class of this script or a peer's; None for any other class."""
    if cls.__module__ in MAIN_MODULES or cls in adopted_names:
        return importable_name(cls)
    return fallback_name(cls) if cls.__module__ == main_module_name() else None


def definition_of(cls: type) -> bytes:
    """Return the definition of a script's class; empty if it is too large or cannot be pickled."""
    definition = _definitions.get(cls)
    if definition is None:
        try:
            definition = _pickled(cls)
        except Exception:  # a receiver that has the script does not need it
            definition = b""
        _definitions[cls] = definition = definition if len(definition) <= DEFINITION_MAX else b""
    return definition


def _pickled(cls: type) -> bytes:
    """Pickle `cls`, followed by a dict of all script classes that it uses."""
    import cloudpickle  # late: slow to import

    from ...actors.pickler import ByValuePickler

    used: dict[str, type] = {}

    class Pickler(ByValuePickler):
        def reducer_override(self, obj: object) -> Any:
            if isinstance(obj, type) and (name := script_name(obj)):
                used[name] = obj
            return super().reducer_override(obj)

    target = io.BytesIO()
    registry = cast("Any", cloudpickle)
    with contextlib.ExitStack() as stack:
        if cls.__module__ not in {*MAIN_MODULES, *registry.list_registry_pickle_by_value()}:  # it imported itself
            registry.register_pickle_by_value(sys.modules[cls.__module__])
            stack.callback(registry.unregister_pickle_by_value, sys.modules[cls.__module__])
        cast("Any", Pickler(target, protocol=pickle.HIGHEST_PROTOCOL)).dump((cls, used))
    return stamped(target.getvalue())


def script_class(name: str, definition: bytes) -> type:
    """Return the class of a peer's script. This runs the peer's code, so it must be allowed to use pickle.

    Raises:
        CodecError: If the definition is unusable and the script cannot be imported without starting it.
    """
    found = find_class(name)
    if found is not None:
        return found
    try:
        classes = _load(definition)
    except Exception as error:
        found = import_class(name) if _has_main_guard(name.partition(":")[0]) else None
        if found is not None:
            return found
        raise CodecError(
            f"class {name!r} belongs to the sender's script, which this node does not run, and its definition cannot "
            f"be used here ({error}): move the class to a module that both nodes import"
        ) from error
    adopted.update(classes)
    return classes[name]


@functools.lru_cache(maxsize=256)
def _load(definition: bytes) -> dict[str, type]:
    if not definition:
        raise CodecError("the class's code uses a global that is too large or cannot be pickled")
    classes: dict[str, type] = RenamingUnpickler(io.BytesIO(unstamped(definition))).load()[1]
    for name, cls in classes.items():
        adopted_names[cls] = name
        _definitions[cls] = definition
    return classes


def _has_main_guard(module: str) -> bool:
    file = file_of(module)
    return file is not None and _MAIN_GUARD.search(file.read_bytes()) is not None

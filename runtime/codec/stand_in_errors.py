"""Stand-ins for the exception classes of packages that this process has not imported.

One `torch.OutOfMemoryError` would otherwise make a node import PyTorch, which takes seconds and half a gigabyte. Code
that has not imported a package cannot name its classes, so `except` and ``restart_on`` can only match their bases. A
stand-in has the same name and bases, and is sent on under that name.

Only a *bare* class, which adds no behaviour to its bases, gets one. Its sender describes it in a *lineage*.

Rejected: importing in a thread for every error, which still costs the memory, and delays the actor's restart. A
stand-in for every class, which would lack its methods.
"""

import copyreg
import sys
from typing import Any, cast

from ringcast.interpreter.lazy_imports import is_lazily_imported

from ...actors.naming import StandInType, find_class, import_class, importable_name
from .deferred_imports import is_installed, package_of

Lineage = dict[str, list[str]]
"""The wire names of bare exception classes, each with those of its direct bases."""

_OF_BARE_CLASS = frozenset(
    {
        *("__module__", "__qualname__", "__doc__", "__dict__", "__weakref__", "__init__"),
        *("__firstlineno__", "__static_attributes__", "__classdictcell__"),
        *("__annotations__", "__annotate_func__", "__annotations_cache__"),
    }
)
"""What a bare class may define. A received exception's constructor is never called."""

_stand_ins: dict[str, type] = {}


def lineage_of(cls: type) -> Lineage:
    """Describe those of an exception class and its bases for which a receiver can make stand-ins."""
    lineage: Lineage = {}
    for one in cls.__mro__:
        name = f"{one.__module__}:{one.__qualname__}"
        if _is_bare(one) and name == importable_name(one):
            lineage[name] = [importable_name(base) or "" for base in one.__bases__]
    return lineage


def lineage_in_messages(cls: type) -> Lineage:
    """Like `lineage_of`, but only for a library's class. The application's own are common, and quick to import."""
    file = getattr(sys.modules.get(package_of(cls.__module__)), "__file__", None) or ""
    return lineage_of(cls) if type(cls) is StandInType or "-packages" in file else {}


def _is_bare(cls: type) -> bool:
    if type(cls) is StandInType:
        return True
    package = package_of(cls.__module__)
    if type(cls) is not type or package in sys.stdlib_module_names or package == "ringcast":
        return False
    return _OF_BARE_CLASS.issuperset(vars(cls))


def stand_in_for(name: str, lineage: Lineage) -> type | None:
    """Return the stand-in for an exception class, or None if the class itself is needed.

    Args:
        name: The class's wire name.
        lineage: From a peer that is trusted with pickles. If it is empty, only an existing stand-in is found.
    """
    if not (name in _stand_ins or name in lineage) or not _is_out_of_reach(name):
        return None
    if name not in _stand_ins:
        bases = [find_class(base) or stand_in_for(base, lineage) for base in lineage[name]]
        if None in bases:
            return None
        module, _, qualname = name.partition(":")
        body = {"__module__": module, "__qualname__": qualname}
        _stand_ins.setdefault(name, StandInType(qualname.rpartition(".")[2], cast("Any", tuple(bases)), body))
    return _stand_ins[name]


def _is_out_of_reach(name: str) -> bool:
    """Return whether only an ``import`` statement could give this process's code a class that it does have."""
    package = package_of(name.partition(":")[0])
    is_named = package in sys.modules or is_lazily_imported(package) or find_class(name) is not None
    return not is_named and is_installed(package)


def _reduce_stand_in(cls: type) -> Any:
    return import_class, (importable_name(cls),)


copyreg.pickle(StandInType, _reduce_stand_in)

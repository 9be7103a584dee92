"""Reads and makes the placeholders that ``lazy import`` (Python 3.15) binds, without importing anything.

Python replaces a placeholder when code uses the global. Code that reads a module's dict gets the placeholder itself.
"""

import gc
import sys
import types
from collections.abc import Collection
from typing import Any, Final, NamedTuple, cast

LAZY_IMPORT: Final[type | None] = getattr(types, "LazyImportType", None)
"""The class of the placeholders, or None before Python 3.15."""


class LazyTarget(NamedTuple):
    """What a placeholder stands for. Without an `attribute`, that is the top-level package of `module`."""

    module: str
    attribute: str | None


def target_of(value: object) -> LazyTarget | None:
    """Return what a placeholder stands for, or None for any other value."""
    if type(value) is not LAZY_IMPORT:
        return None
    path = repr(value).split("'")[1]  # as in "<lazy_import 'time.monotonic'>"
    # That of `from a import b` holds the placeholder of `a`, and that of `import a.b` does not.
    if not any(type(held) is LAZY_IMPORT for held in gc.get_referents(value)):
        return LazyTarget(path, None)
    module, _, attribute = path.rpartition(".")
    return LazyTarget(module, attribute)


def new_placeholder(module: str, attribute: str | None) -> object:
    """Return what ``lazy import module`` or ``lazy from module import attribute`` binds. Pickles name this function."""
    statement = f"lazy import {module}" if attribute is None else f"lazy from {module} import {attribute}"
    names: dict[str, object] = {"__name__": "__main__"}
    exec(statement, names)  # as text, because Python 3.14 must be able to parse this file
    return names[attribute or module.partition(".")[0]]


def resolved(placeholder: object) -> object:
    """Import what a placeholder stands for, and return it."""
    return cast("Any", placeholder).resolve()


def is_lazily_imported(package: str) -> bool:
    """Return whether a ``lazy import`` has named a top-level package, or a module in it."""
    lazy: set[str] = getattr(sys, "lazy_modules", set[str]()).copy()
    return any(module.partition(".")[0] == package for module in lazy)


def submodules_within_reach(package: str, names: Collection[str], *, with_imported: bool) -> list[str]:
    """Return the modules below a package that code with these `names` can reach: the lazy ones, or all.

    ``lazy import a.b`` binds only ``a``. The interpreter remembers ``b``, and imports it when code asks for ``a.b``.
    """
    lazy: set[str] = getattr(sys, "lazy_modules", set[str]()).copy()
    known = lazy | sys.modules.copy().keys() if with_imported else {one for one in lazy if one not in sys.modules}
    prefix = f"{package}."
    below = (module for module in known if module.startswith(prefix))
    return sorted(module for module in below if all(part in names for part in module.removeprefix(prefix).split(".")))

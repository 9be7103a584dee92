"""Keeps the optional parts of the store's interface away from an application's store that was written without them.

A wrapper or a subclass may change what it writes, for example by compressing it. A method that it merely inherits or
passes on would then read and remove rows behind its back. So such a method counts only beside the store's `write`.

The cluster's register is exempt: it holds no application data, and all members must use the same one.

Rejected: asking whether a store has a method, because wrappers and base classes can supply one without its knowledge.
"""

from collections.abc import Iterable


def unfitted(store: object) -> object:
    """Return the application's own object for a store that may be the result of `plain_writes.fitted`."""
    return getattr(store, "_fitted_store") if hasattr(type(store), "_fitted_store") else store  # noqa: B009


def not_own(store: object, names: Iterable[str]) -> list[str]:
    """Return those of the names that a store lacks, or has only from a class or object that its `write` hides."""
    writer = store = unfitted(store)
    if not any("write" in vars(cls) for cls in type(store).__mro__):  # it passes on another object's method
        writer = getattr(getattr(store, "write", None), "__self__", store)
    own: set[str] = {*getattr(store, "__dict__", ()), *getattr(writer, "__dict__", ())}
    for one in (store, writer):
        for cls in type(one).__mro__:
            own.update(vars(cls))
            if "write" in vars(cls):
                break
    return [name for name in names if name not in own or not hasattr(store, name)]

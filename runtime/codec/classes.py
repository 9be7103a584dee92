"""`ClassResolver`: which classes a peer may name in a message, and how they are found."""

from __future__ import annotations

from ringcast.errors import CodecError

from ...actors.actor import imported_types
from ...actors.naming import find_class, import_class
from .scripts import adopted, script_class


class ClassResolver:
    """Resolves and caches the class names in received values."""

    def __init__(self, *, may_import: bool, own_only: bool) -> None:
        """Create a resolver.

        Args:
            may_import: Whether a name may cause an import. Only for peers that are trusted to run code here.
            own_only: Whether to allow only the application's classes and standard exceptions; see `Bounds`.
        """
        self._may_import = may_import
        self._own_only = own_only
        self._classes: dict[str, type] = {}

    def resolve(self, name: str, definition: bytes | None = None) -> type:
        """Return the class with this wire name; raise `CodecError` if it is unknown or not allowed.

        Args:
            name: The wire name.
            definition: For a class of the sender's script, its definition; see `scripts`.
        """
        found = self._classes.get(name)
        if found is None:
            found = find_class(name)
            if found is None and definition is not None and self._may_import:
                return script_class(name, definition)
            if found is None and not self._own_only and (latest := adopted.get(name)):
                return latest  # not cached, because the script may be edited and run again
            if found is None and self._may_import:
                found = import_class(name)
            if found is None and "[" in name:  # a generic pydantic model that this process has not parametrized
                return self.resolve(name.partition("[")[0])
            if found is None:
                raise CodecError(
                    f"a value of class {name!r} was received, but is not known here: import its module on this node "
                    f"too (and install it, if need be); if the class was moved or renamed, add @named({name!r}) to it"
                )
            if self._own_only and not _is_own(found):
                raise CodecError(
                    f"a value of class {name!r} came from a client: it may send records and exceptions of the packages "
                    "whose actors run here, and Python's own exceptions"
                )
            self._classes[name] = found
        return found

    def is_settled(self, name: str) -> bool:
        """Return whether `resolve` will always give the same class for this name."""
        return name in self._classes


def _is_own(cls: type) -> bool:
    """Return whether `cls` is a built-in or ringcast exception, or is from a package that defines actors."""
    package = cls.__module__.partition(".")[0]
    if package == "builtins":
        return issubclass(cls, Exception)
    if package == "ringcast":  # its built-in actors do not make it a package of the application
        return cls.__module__ == "ringcast.errors"
    return any(imported_types(lambda actor: actor.__module__.partition(".")[0] == package))

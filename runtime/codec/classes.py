"""`ClassResolver`: which classes a peer may name in a message, and how they are found."""

from itertools import chain

from ringcast.errors import CodecError

from ...actors.actor import imported_types
from ...actors.naming import find_class, import_class
from .adapters import ADDRESSES, adapter_of
from .hints import named_by_exposed_handlers, named_by_records
from .record_kind import derives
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
        self._adapted: dict[str, type] = {}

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
                    f"a value of class {name!r} came from a client, and is not allowed. A client may send records and "
                    "exceptions of the packages whose actors run here, Python's own exceptions, and the classes in "
                    "the type hints of exposed handlers. "
                    "Name the class in such a hint, and do not import it only for type checkers"
                )
            self._classes[name] = found
        return found

    def resolve_adapted(self, name: str) -> type:
        """Like `resolve`, for a class of `adapters`. A client may also send those that its records' fields need."""
        found = self._adapted.get(name)
        if found is None:
            found = find_class(name) if self._own_only else None
            if found is None or not _is_field_type(found):
                return self.resolve(name)
            self._adapted[name] = found
        return found

    def is_resolved(self, name: str) -> bool:
        """Return whether `resolve` will always give the same class for this name."""
        return name in self._classes


def _is_own(cls: type) -> bool:
    """Return whether `cls` is a built-in or ringcast exception, from a package that defines actors, or hinted."""
    package = _package(cls)
    if package == "builtins":
        return issubclass(cls, Exception)
    if package == "ringcast":  # its built-in actors do not make it a package of the application
        is_own = cls.__module__ == "ringcast.errors"
    else:
        is_own = derives(cls, "msgspec", "UnsetType") or any(imported_types(lambda actor: _package(actor) == package))
    return is_own or any(cls in named for named in named_by_exposed_handlers())


def _is_field_type(cls: type) -> bool:
    """Return whether an exposed handler or a record of the application declares `cls`, or one of its bases."""
    if cls in ADDRESSES:  # hints such as pydantic's `IPvAnyAddress` do not name them
        return True
    packages = {_package(actor.cls) for actor in imported_types()} - {"ringcast"}
    bases = {base for base in cls.__mro__ if base is cls or adapter_of(base) is not None}
    return any(bases & named for named in chain(named_by_exposed_handlers(), named_by_records(packages)))


def _package(cls: type) -> str:
    return cls.__module__.partition(".")[0]

"""Compares a submitter's modules with the copies that this process runs, for the tasks on its event loop.

A file may be edited after its import, and often is if the submitter runs in the same folder. So the digest of each
module is taken early: when a node starts, and after each such task.
"""

import hashlib
import sys
from importlib.machinery import ModuleSpec, PathFinder

from .importer import LOCAL, Modules, SentLoader, local_spec, source_of
from .sources import globals_of, survey


class OwnCopies:
    """The digests of the application's modules, as this process has imported them."""

    def __init__(self) -> None:
        self._imported: dict[str, tuple[object, bytes | None]] = {}
        """The spec and the digest of each module. A reload replaces the spec."""
        self._module_count = 0

    def note_imports(self) -> None:
        """Take the digests of the modules that are new. Without any, this is quick."""
        if self._module_count != len(sys.modules):
            self._module_count = len(sys.modules)
            for name in survey().own:
                self._digest_here(name)

    def differing(self, modules: Modules) -> list[str]:
        """Return the modules of which this process has another copy, or would import one."""
        return [
            name for name, (*_, source) in modules.items() if self._digest_here(name) not in (None, _digest(source))
        ]

    def _digest_here(self, name: str) -> bytes | None:
        """Return None if the submitter's module is used, or each machine is to keep its own."""
        spec = _spec_of(name)
        if spec is None or isinstance(spec.loader, SentLoader):
            return None
        noted_spec, digest = self._imported.get(name, (None, None))
        if noted_spec is not spec:
            source = source_of(spec)
            digest = None if source is None or LOCAL.search(source) else _digest(source)
            if name in sys.modules:
                self._imported[name] = spec, digest
        return digest


def _digest(source: bytes) -> bytes:
    """Ignore the ends of lines, which differ between checkouts on Windows and elsewhere."""
    return hashlib.sha256(b"\n".join(source.splitlines())).digest()


def _spec_of(name: str) -> ModuleSpec | None:
    """Find a module on this machine. Unlike `importlib.util.find_spec`, this does not import its package."""
    if name in sys.modules:
        return globals_of(sys.modules[name]).get("__spec__")
    package, _, leaf = name.rpartition(".")
    if not package:
        return local_spec(name, None)
    parent = _spec_of(package)
    return PathFinder.find_spec(leaf, list(parent.submodule_search_locations or ())) if parent else None


own_copies = OwnCopies()

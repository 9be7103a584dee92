"""`Importer`: imports a submitter's modules from the source that it has sent."""

import contextlib
import linecache
import os
import re
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import decode_source
from types import CodeType, ModuleType
from typing import Any

Sent = tuple[str, bytes, bool, bytes]
"""A module's digest, its path at the submitter, whether it is a package, and its source."""

Modules = Mapping[str, Sent]

LOCAL = re.compile(rb"^# ringcast: local[ \t\r]*$", re.MULTILINE)
"""The line that keeps a module on its machine: it is neither sent nor replaced."""


class SentLoader(SourceFileLoader):
    """Loads the sent source, whatever the file at its path contains."""

    def __init__(self, name: str, path: str, sent: Sent) -> None:
        """Let the module have `path` as its ``__file__``."""
        super().__init__(name, path)
        self.digest, _, _, self._source = sent

    def get_data(self, path: str) -> bytes:
        """Return the source, or the content of a data file."""
        return self._source if path == self.path else super().get_data(path)

    def get_code(self, fullname: str) -> CodeType:
        """Compile the source, and let tracebacks show it."""
        lines = [f"{line}\n" for line in decode_source(self._source).split("\n")]
        linecache.cache[self.path] = len(self._source), None, lines, self.path
        return compile(self._source, self.path, "exec", dont_inherit=True)


class Importer:
    """An entry of `sys.meta_path`."""

    def __init__(self, *, is_first: bool) -> None:
        """With `is_first`, sent modules replace those of this machine. Otherwise they stand in for missing ones."""
        self.modules: dict[str, Sent] = {}
        self.replaced: set[str] = set()
        """The modules that were imported in place of a copy with other content."""
        self._is_first = is_first
        self._resident = frozenset(sys.modules)
        sys.meta_path.insert(0 if is_first else len(sys.meta_path), self)

    def update(self, modules: Modules) -> None:
        """Add modules. If one is loaded with other content, unload all sent ones, as they may refer to it."""
        self.modules.update(modules)
        if any(digest != self.modules[name][0] for name, digest in self._loaded().items()):
            self._unload()

    def clear(self) -> None:
        """Unload and forget all sent modules."""
        self._unload()
        self.modules.clear()

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of a sent module. It takes the place of this machine's copy, to find data files beside it."""
        sent = self.modules.get(name)
        if sent is None and not any(other.startswith(f"{name}.") for other in self.modules):
            return None
        local = local_spec(name, path)
        if sent is None:  # a folder without `__init__.py`
            return local or ModuleSpec(name, None, is_package=True)
        _, origin, is_package, source = sent
        own = source_of(local)
        if own is not None and LOCAL.search(own):
            return local
        (self.replaced.discard if own in (None, source) else self.replaced.add)(name)
        file = os.fsdecode(origin)
        if local and (local.origin or "").endswith(".py") and is_package == bool(local.submodule_search_locations):
            file = file if os.path.exists(file) else str(local.origin)
        spec = ModuleSpec(name, SentLoader(name, file, sent), origin=file)
        spec.has_location = True
        spec.submodule_search_locations = [os.path.dirname(file)] if is_package else None
        return spec

    def _loaded(self) -> dict[str, str | None]:
        """Return the digests of the loaded modules that are this importer's to replace; None for one from the disk."""
        loaded: dict[str, str | None] = {}
        for name in self.modules.keys() & sys.modules.keys():
            loader: Any = getattr(getattr(sys.modules[name], "__spec__", None), "loader", None)
            if type(loader).__name__ == SentLoader.__name__:
                loaded[name] = loader.digest
            elif self._is_first and name not in self._resident:
                loaded[name] = None
        return loaded

    def _unload(self) -> None:
        for name in (loaded := self._loaded()):
            parent, _, leaf = name.rpartition(".")
            del sys.modules[name]
            if parent in sys.modules and parent not in loaded:
                vars(sys.modules[parent]).pop(leaf, None)


def local_spec(name: str, path: Sequence[str] | None) -> ModuleSpec | None:
    """Return the spec of this machine's copy of a module."""
    others = (finder for finder in sys.meta_path if hasattr(finder, "find_spec") and not _is_importer(finder))
    return next(filter(None, (finder.find_spec(name, path) for finder in others)), None)


def source_of(spec: ModuleSpec | None) -> bytes | None:
    """Return what a module's ``.py`` file contains now, if it has one."""
    if spec is not None and (spec.origin or "").endswith(".py"):
        with contextlib.suppress(OSError), open(str(spec.origin), "rb") as file:
            return file.read()
    return None


def _is_importer(finder: object) -> bool:
    return type(finder).__name__ == Importer.__name__ and hasattr(
        finder, "_resident"
    )  # also of another copy of this file


def stand_in() -> Importer:
    """Return the importer with which a process that has an application of its own imports the modules that it lacks."""
    found: Any = next(filter(_is_importer, sys.meta_path), None)
    return found or Importer(is_first=False)


def install(modules: Modules) -> None:
    """Import these modules from now on. A worker's child process runs this file by its path, and calls this."""
    Importer(is_first=True).update(modules)

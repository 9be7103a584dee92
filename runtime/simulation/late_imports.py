"""Tells a simulation of each module that is imported while it runs, before the importer can use the module."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any


class LateImports:
    """An entry of `sys.meta_path`."""

    def __init__(self, prefix: str, importing: Callable[[ModuleType], AbstractContextManager[None]]) -> None:
        """Run the code of each module whose name begins with `prefix` inside `importing`."""
        self._prefix = prefix
        self._importing = importing

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Find a module as Python does, and have its loader report it."""
        spec = PathFinder.find_spec(name, path, target) if name.startswith(self._prefix) else None
        if spec is None or spec.loader is None:
            return None
        loader: Any = spec.loader

        def exec_module(module: ModuleType) -> None:
            del loader.exec_module  # the loader outlives the simulation
            with self._importing(module):
                loader.exec_module(module)

        if "exec_module" not in vars(loader):  # the modules of a zip file share their loader
            loader.exec_module = exec_module
        return spec

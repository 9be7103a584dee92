"""Makes a release from the modules on this machine. If they can be imported, it has those that a task would send."""

from __future__ import annotations

import contextlib
import os
import pkgutil
import sys
from collections.abc import Sequence

import click

from ringcast.errors import ConfigError

from ...workers.application import sources
from ..up import import_modules
from .archive import ModuleSource, ReleaseArchive, is_module_name


def collect(names: Sequence[str]) -> ReleaseArchive:
    """Return the release of some modules. Raise `ConfigError` if one of them cannot be sent."""
    is_imported = True
    for name in names:
        if not is_module_name(name) or name.endswith(".py"):
            raise ConfigError(f"{name!r} is not the name of a module: give one such as shop or shop.carts")
        # An import also finds the modules that no statement names. It may fail here for lack of a library that only
        # the workers have, so they are the ones to judge.
        try:
            with contextlib.redirect_stdout(sys.stderr):
                import_modules([name])
        except click.ClickException, SystemExit:
            is_imported = False

    sources.wanted.update(names)
    found = sources.Sources()
    found.refresh()
    if not is_imported:
        _add_whole_packages(found)
    modules = {name: ModuleSource(is_package, source) for name, (_, _, is_package, source) in found.modules.items()}
    for name in names:
        if name not in modules:
            raise ConfigError(
                f"there is no module {name!r} to send. It must be a .py file or a package with an __init__.py, in the "
                "current directory or on Python's path, and be neither installed nor marked `# ringcast: local`"
            )
    local = {name: ModuleSource(is_package, None) for name, is_package in found.local_modules().items()}
    return ReleaseArchive(tuple(names), modules | local)


def _add_whole_packages(found: sources.Sources) -> None:
    """Add all modules of the application's packages.

    The rest of a failed import might have looked for them, as for plug-ins. The workers would find none, and succeed.
    """
    while True:
        submodules = {
            module.name
            for name, (_, path, is_package, _) in found.modules.items()
            if is_package
            for module in pkgutil.iter_modules([os.path.dirname(os.fsdecode(path))], f"{name}.")
            if is_module_name(module.name)
        }
        if submodules <= sources.wanted:
            return
        sources.wanted.update(submodules)
        found.refresh()

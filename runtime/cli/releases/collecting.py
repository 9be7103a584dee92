"""Makes a release from the code on this machine.

It has the application's modules that the named ones import, as a task would send them. Of each package among those it
has all files, because code also finds modules and data by their names; `package_files` has the exceptions.
"""

import contextlib
import os
import stat
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import click

from ringcast.errors import ConfigError

from ...reports.wording import listed
from ...workers.application import sources
from ...workers.application.importer import LOCAL
from ..up import import_modules
from .archive import SIZE_MAX, DataFile, ModuleSource, ReleaseArchive, is_data_path, is_module_name
from .package_files import files_in


class CollectedRelease(NamedTuple):
    """An archive, and why each other file of its packages is not in it, by path."""

    archive: ReleaseArchive
    left_out: dict[str, str]


def collect(names: Sequence[str]) -> CollectedRelease:
    """Return the release of some modules. Raise `ConfigError` if it cannot be sent."""
    for name in names:
        if not is_module_name(name) or name.endswith(".py"):
            raise ConfigError(f"{name!r} is not the name of a module: give one such as shop or shop.carts")
        # An import also finds the modules that no statement names. It may fail here for lack of a library that only
        # the workers have, so they are the ones to judge.
        with contextlib.suppress(click.ClickException, SystemExit), contextlib.redirect_stdout(sys.stderr):
            import_modules([name])

    collector = _Collector(names)
    for name in names:
        if name not in collector.found.modules:
            raise ConfigError(
                f"there is no module {name!r} to send. It must be a .py file or a package with an __init__.py, in the "
                "current directory or on Python's path, and be neither installed nor marked `# ringcast: local`"
            )
    try:
        collector.add_packages()
        return collector.release()
    except OSError as error:
        raise ConfigError(f"the release cannot be read: {error}. Make that readable, or have git ignore it") from None


class _Package(NamedTuple):
    """A package's folder, and the entry of the import path under which it lies."""

    folder: Path
    import_root: Path


class _Collector:
    """The parts of one release. Its paths are relative to the import path, and have forward slashes."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = tuple(names)
        self._files: dict[str, Path] = {}
        self._left_out: dict[str, str] = {}
        sources.wanted.update(names)
        self.found = sources.Sources()
        self.found.refresh()

    def add_packages(self) -> None:
        """Add the files of the packages, and what their further modules import, which may be further packages."""
        added: set[_Package] = set()
        while new := self._packages() - added:
            for package in sorted(new):
                self._add_package(package)
            added |= new
            self._require_size()
            sources.wanted.update(filter(None, map(_module_at, self._files)))
            self.found.refresh()

    def _packages(self) -> set[_Package]:
        """Return the outermost packages to which the modules belong."""
        packages: set[_Package] = set()
        for name, (_, file, is_package, _) in self.found.modules.items():
            depth = name.count(".") + is_package
            folders = Path(os.fsdecode(file)).parents[:depth][::-1]
            # A package may also be loaded from a ZIP file, or under another name than its folder's.
            if folders and folders[0].name == name.partition(".")[0] and folders[0].is_dir():
                # Folders without `__init__.py` around a package often hold other applications, as in a monorepo.
                regular = (folder for folder in folders if (folder / "__init__.py").is_file())
                packages.add(_Package(next(regular, folders[0]), folders[0].parent))
        return packages

    def _add_package(self, package: _Package) -> None:
        for path, why_left_out in files_in(package.folder):
            relative = path.relative_to(package.import_root).as_posix()
            if why_left_out:
                self._left_out[relative] = why_left_out
            elif is_data_path(relative):
                self._files[relative] = path
            else:
                raise ConfigError(f"the name of {relative!r} cannot be sent: rename the file, or have git ignore it")

    def _require_size(self) -> None:
        """Refuse a release that is too large before its files are read."""
        sizes = {relative: path.stat().st_size for relative, path in self._files.items()}
        if (size := sum(sizes.values())) > SIZE_MAX:
            largest = [f"{path} ({sizes[path]:,} bytes)" for path in sorted(sizes, key=sizes.__getitem__, reverse=True)]
            raise ConfigError(
                f"the release has {size:,} bytes, and may have {SIZE_MAX >> 20} MiB. Its largest files are "
                f"{listed(largest, 5)}. Copy large data to the workers yourself, and move it out of its package or "
                "have git ignore it"
            )

    def release(self) -> CollectedRelease:
        """Read the data files, and return the release."""
        sent = self.found.modules
        modules = {name: ModuleSource(is_package, source) for name, (_, _, is_package, source) in sent.items()}
        modules |= {name: ModuleSource(is_package, None) for name, is_package in self.found.local_modules().items()}
        module_paths = {module.path(name) for name, module in modules.items()}
        left_out = {path: why for path, why in self._left_out.items() if path not in module_paths}
        left_out |= {one.path(name): "marked as local" for name, one in modules.items() if one.source is None}
        data: dict[str, DataFile] = {}
        for relative, path in self._files.items():
            if relative in module_paths:
                continue
            content = path.read_bytes()
            if LOCAL.search(content):  # as in an editor's copy of such a module
                left_out[relative] = "marked as local"
            else:
                data[relative] = DataFile(bool(path.stat().st_mode & stat.S_IXUSR), content)
        return CollectedRelease(ReleaseArchive(self._names, modules, data), left_out)


def _module_at(path: str) -> str | None:
    """Return the name of the module that a file would be, if any."""
    stem = path.removesuffix(".py")
    name = stem.removesuffix("/__init__").replace("/", ".")
    return name if stem != path and "." not in stem and is_module_name(name) else None

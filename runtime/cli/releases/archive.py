"""`ReleaseArchive`: the files of a release, and their form on the wire and on disk.

An archive has the names of modules, and the paths of data files. Both are checked, so no file can lie outside the
folder into which the archive is unpacked. Nothing is compressed, so its size is that of its files.

Both kinds share one list of rows, where only a path has a slash. So a worker of 0.12 reads an archive without data
files, and refuses any other with an error that it reports.
"""

import hashlib
import re
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import Any, NamedTuple, cast

import msgpack

from ringcast.errors import ConfigError

SIZE_MAX = 16 << 20
"""The most bytes of an archive."""

_MODULE_NAME = re.compile(r"[\w-]+(\.[\w-]+)*")
_UNSENDABLE = re.compile(r"[\0\\\ud800-\udfff]")
"""A character that some system takes for the end of a path or for a separator, or a byte that is no text."""


class ModuleSource(NamedTuple):
    """A module of a release. One that each machine keeps for itself has no `source`."""

    is_package: bool
    source: bytes | None

    def path(self, name: str) -> str:
        """Return the path of the module, if it has this name."""
        return name.replace(".", "/") + ("/__init__.py" if self.is_package else ".py")


class DataFile(NamedTuple):
    """Any other file of a package."""

    is_executable: bool
    content: bytes


@dataclass(frozen=True, slots=True)
class ReleaseArchive:
    """The modules that a worker imports, all that it needs for them by name, and their data files by path."""

    entry_modules: tuple[str, ...]
    modules: dict[str, ModuleSource]
    data_files: dict[str, DataFile] = field(default_factory=dict[str, DataFile])

    def packed(self) -> bytes:
        """Return the same bytes for the same code. Raise `ConfigError` if they are too many."""
        rows = [(name, *module) for name, module in sorted(self.modules.items())]
        rows += [(path, *file) for path, file in sorted(self.data_files.items())]
        packed = cast("bytes", msgpack.packb([self.entry_modules, rows]))  # pyright: ignore[reportUnknownMemberType]
        require_size(len(packed))
        return packed

    @classmethod
    def unpacked(cls, packed: bytes) -> ReleaseArchive:
        """Undo `packed`. Raise `ConfigError` if a name or a path is invalid."""
        entry_modules, rows = cast("list[Any]", msgpack.unpackb(packed))  # pyright: ignore[reportUnknownMemberType]
        data_files = {path: DataFile(*file) for path, *file in rows if is_data_path(path)}
        modules = {name: ModuleSource(*module) for name, *module in rows if name not in data_files}
        for name in (*entry_modules, *modules):
            if not is_module_name(name):
                raise ConfigError(f"the release has a module {name!r:.100}, which is no module's name: rename it")
        return cls(tuple(entry_modules), modules, data_files)


def is_module_name(name: str) -> bool:
    """Return whether a text is a dotted name."""
    return _MODULE_NAME.fullmatch(name) is not None


def is_data_path(path: str) -> bool:
    """Return whether a text is the relative path of a visible file in a package, as this system reads it."""
    parts = path.split("/")
    is_plain = not _UNSENDABLE.search(path) and PurePath(path).parts == tuple(parts) and not PurePath(path).anchor
    return is_plain and len(parts) > 1 and is_module_name(parts[0]) and not any(part[0] == "." for part in parts)


def digest_of(packed: bytes) -> str:
    """Return the name of an archive's content."""
    return hashlib.sha256(packed).hexdigest()[:16]


def require_size(size: int) -> None:
    """Raise `ConfigError` if an archive has too many bytes."""
    if size > SIZE_MAX:
        raise ConfigError(
            f"the release has {size:,} bytes, and may have {SIZE_MAX >> 20} MiB: "
            "keep large data out of your packages, and install large libraries on the workers"
        )

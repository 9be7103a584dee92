"""`ReleaseArchive`: the source of a release, and its form on the wire and on disk.

An archive has the names of modules, and no paths. A name cannot contain a separator or an empty part, so no file can
lie outside the folder into which the archive is unpacked. Nothing is compressed, so its size is that of its files.
"""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from typing import Any, NamedTuple, cast

import msgpack

from ringcast.errors import ConfigError

SIZE_MAX = 16 << 20
"""The most bytes of an archive."""

_MODULE_NAME = re.compile(r"[\w-]+(\.[\w-]+)*")


class ModuleSource(NamedTuple):
    """A module of a release. One that each machine keeps for itself has no `source`."""

    is_package: bool
    source: bytes | None


@dataclass(frozen=True, slots=True)
class ReleaseArchive:
    """The modules that a worker imports, and all that it needs for them by name."""

    entry_modules: tuple[str, ...]
    modules: dict[str, ModuleSource]

    def packed(self) -> bytes:
        """Return the same bytes for the same code. Raise `ConfigError` if they are too many."""
        rows = [(name, *module) for name, module in sorted(self.modules.items())]
        packed = cast("bytes", msgpack.packb([self.entry_modules, rows]))  # pyright: ignore[reportUnknownMemberType]
        require_size(len(packed))
        return packed

    @classmethod
    def unpacked(cls, packed: bytes) -> ReleaseArchive:
        """Undo `packed`. Raise `ConfigError` if a module has a name that no module can have."""
        entry_modules, rows = cast("list[Any]", msgpack.unpackb(packed))  # pyright: ignore[reportUnknownMemberType]
        modules = {name: ModuleSource(is_package, source) for name, is_package, source in rows}
        for name in (*entry_modules, *modules):
            if not is_module_name(name):
                raise ConfigError(f"the release has a module {name!r:.100}, which is no module's name: rename it")
        return cls(tuple(entry_modules), modules)


def is_module_name(name: str) -> bool:
    """Return whether a text is a dotted name."""
    return _MODULE_NAME.fullmatch(name) is not None


def digest_of(packed: bytes) -> str:
    """Return the name of an archive's content."""
    return hashlib.sha256(packed).hexdigest()[:16]


def require_size(size: int) -> None:
    """Raise `ConfigError` if an archive has too many bytes."""
    if size > SIZE_MAX:
        raise ConfigError(
            f"the release has {size:,} bytes of source, and may have {SIZE_MAX >> 20} MiB: "
            "keep data in files, and install large libraries on the workers"
        )

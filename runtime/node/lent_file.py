"""Keeps a machine from lending a new, empty SQLite file in the place of one that has gone, as with an unmounted disk.

The node's data_dir remembers the path. Running members would notice another store, but after a power cut none runs.
"""

import contextlib
import os
import shlex
from pathlib import Path

from ringcast.errors import ConfigError

from ...discovery.storage.disk import replace_file
from ..stores.address import StoreKind, file_of, kind_of
from .options import Options

_RECORD = "lent-file"
"""The file in the data_dir that has the path."""


def require_lent_file(options: Options) -> None:
    """Raise `ConfigError` if the node has lent its store's file before, and that is missing."""
    path = _lent_file(options)
    if path is not None and not path.exists() and _is_remembered(options, path):
        raise ConfigError(
            f"{path} is missing, although this node has kept the cluster's data in it: put it back, mount its disk, "
            f"or restore a backup. To start with no data instead, create an empty file: touch {shlex.quote(str(path))}"
        )


def remember_lent_file(options: Options) -> None:
    """Record the file of a node that has opened it, and holds its data_dir."""
    path = _lent_file(options)
    if path is not None and options.archive is not None and not _is_remembered(options, path):
        with contextlib.suppress(OSError):  # The membership reports a failing disk, and the next start tries again.
            replace_file(options.archive.disk, _RECORD, os.fsencode(path))


def _lent_file(options: Options) -> Path | None:
    if options.archive is None or options.is_local or not options.lends_store:
        return None
    name: str = getattr(options.store, "name", "")
    return file_of(name).absolute() if kind_of(name) is StoreKind.SQLITE else None


def _is_remembered(options: Options, path: Path) -> bool:
    with contextlib.suppress(OSError):
        return options.archive is not None and options.archive.disk.read(_RECORD) == os.fsencode(path)
    return False

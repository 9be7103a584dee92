"""The folders that a node shares with its workers, and their removal however the node ends.

A node holds a lock on each of its folders. One that nobody has locked was left by a node that was killed together with
its fork server, and the next node removes it.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import sys
import tempfile

MEMORY_FOLDER = "/dev/shm"

_PREFIX, _SUFFIX = "ringcast-tasks-", ".held"
"""A folder gets the suffix when it has been locked. Nodes of earlier releases lock none."""

_SHUFFLE = ".partd"


def make_folder(parent: str | None) -> tuple[str, int]:
    """Create a folder in `parent`, or in the temporary folder. Return its path and the descriptor that locks it."""
    path = os.path.abspath(tempfile.mkdtemp(prefix=_PREFIX, dir=parent))
    lock = os.open(path, os.O_RDONLY)
    with contextlib.suppress(OSError):  # some network file systems cannot lock a folder
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.rename(path, path + _SUFFIX)
        path += _SUFFIX
    return path, lock


def remove_folder(path: str) -> None:
    """Remove a folder, and the shuffles that were left to it."""
    for name in _names_in(path):
        if name.endswith(_SHUFFLE):
            with contextlib.suppress(OSError):
                shutil.rmtree(os.readlink(os.path.join(path, name)))
    shutil.rmtree(path, ignore_errors=True)


def remove_abandoned(parent: str = MEMORY_FOLDER) -> None:
    """Remove the folders in `parent` that killed nodes of this user have left."""
    for name in _names_in(parent):
        if name.startswith(_PREFIX) and name.endswith(_SUFFIX):
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                lock = os.open(path := os.path.join(parent, name), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
                stack.callback(os.close, lock)
                if os.fstat(lock).st_uid == os.getuid():
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    remove_folder(path)


def leave_shuffles_to(folder: str) -> None:
    """Keep the files of Dask's disk shuffles until `folder` is removed.

    Dask removes them when the worker that created them exits, although other workers may still be using them.
    """
    paths: list[str] = getattr(sys.modules.get("partd.file"), "cleanup_files", [])
    while paths:
        path = os.path.abspath(paths.pop())
        with contextlib.suppress(OSError):
            os.symlink(path, os.path.join(folder, os.path.basename(path)))


def _names_in(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except OSError:
        return []

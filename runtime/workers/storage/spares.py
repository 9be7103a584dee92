"""Spares: released files in shared memory, which are kept for a moment so that the next values reuse their pages.

New pages cost about twice as much as the copy into them. A spare is a file in a subfolder, so a node and its workers
share them, and whoever renames one has it. It is reused only if no neighbour has a link to it and no reader a lock.
Only the node keeps spares, because its event loop must remove them again.
"""

import asyncio
import contextlib
import functools
import os
from contextvars import Context

from ringcast.interpreter.event_loop import running_loop
from ringcast.system.hardware import memory_limit
from ringcast.system.mappings import is_locked, mappings_hold_locks
from ringcast.system.shared_files import allocate, is_in_memory, unseal

SPARE_BYTES = 1 << 20
"""A smaller file is not worth keeping."""

SPARES_MAX = 16
"""The spares of one node."""

MEMORY_SHARE = 1 / 16
"""The part of the machine's or the container's memory that they may take."""

SPARE_SECONDS = 1.0
"""How long a spare is kept."""

_SUBFOLDER = "spares"


def keep(path: str, size: int, loop: asyncio.AbstractEventLoop | None) -> bool:
    """Turn a released file into a spare that the node's `loop` removes again. Return whether that was done."""
    folder, name = os.path.split(path)
    if loop is None or loop is not running_loop() or not _is_worth_it(folder, size):
        return False
    sizes = [size, *_sizes_of_spares(folder).values()]
    if len(sizes) > SPARES_MAX or sum(sizes) > _bytes_max():
        return False
    spare = os.path.join(folder, _SUBFOLDER, name)
    try:
        with contextlib.suppress(FileExistsError):
            os.mkdir(os.path.dirname(spare))
        os.rename(path, spare)
    except OSError:
        return False
    loop.call_later(SPARE_SECONDS, _drop, spare, context=Context())
    return True


def reuse_as(path: str, size: int) -> bool:
    """Make an unused spare of a similar size the file `path` with that size, and return whether there was one."""
    folder = os.path.dirname(path)
    if not _is_worth_it(folder, size):
        return False
    for spare, spare_size in _sizes_of_spares(folder).items():
        if size // 2 <= spare_size <= size * 2:
            with contextlib.suppress(OSError):  # another process was quicker, or there is no room for it to grow
                if _is_unused(spare):
                    unseal(spare)
                    os.rename(spare, path)
                    _resize(path, spare_size, size)
                    return True
    return False


def drop_all(folder: str) -> bool:
    """Remove the spares of a folder, and return whether it had any."""
    spares = _sizes_of_spares(folder)
    for spare in spares:
        _drop(spare)
    return bool(spares)


def _is_worth_it(folder: str, size: int) -> bool:
    return size >= SPARE_BYTES and is_in_memory(folder) and mappings_hold_locks()


@functools.cache
def _bytes_max() -> float:
    return memory_limit().size * MEMORY_SHARE


def _sizes_of_spares(folder: str) -> dict[str, int]:
    """Return the size of each spare by its path. A file's name begins with its size."""
    try:
        entries = list(os.scandir(os.path.join(folder, _SUBFOLDER)))
    except OSError:
        return {}
    return {entry.path: int(entry.name.partition(".")[0]) for entry in entries}


def _is_unused(spare: str) -> bool:
    with open(spare, "rb") as file:
        # The links come first, because a reader can still lock the file through a neighbour's link.
        return os.fstat(file.fileno()).st_nlink == 1 and not is_locked(file.fileno())


def _resize(path: str, old_size: int, size: int) -> None:
    if size < old_size:
        os.truncate(path, size)
    elif size > old_size:
        with open(path, "r+b") as file:
            allocate(file.fileno(), size)


def _drop(spare: str) -> None:
    with contextlib.suppress(OSError):  # it has been reused
        os.unlink(spare)
    with contextlib.suppress(OSError):  # there are others
        os.rmdir(os.path.dirname(spare))

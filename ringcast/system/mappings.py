"""Private mappings of files, and the locks by which a writer on Linux sees that such a mapping still exists.

A lock belongs to one opening of a file. A mapping keeps that opening, so the kernel releases the lock with the mapping:
also after a kill, and only once a forked child has given up its copy too.

References:
    fcntl(2), "Open file description locks".
"""

import contextlib
import errno
import functools
import mmap
import os
import struct
import sys
import weakref

if sys.platform == "linux":
    import fcntl


MAPPINGS_MAX = 16_384
"""The mappings of one process. Linux allows 65,530 in all."""

# Python's own names for these are missing if it was built for an old C library.
_F_OFD_GETLK = 36
_F_OFD_SETLK = 37
_MFD_CLOEXEC = 1

_LOCK = struct.Struct("hhqqi0q")
"""C's ``struct flock``: the kind, whence, the start, the length and a pid."""

_mappings: weakref.WeakSet[mmap.mmap] = weakref.WeakSet()


def may_map() -> bool:
    """Return whether this process has room for another mapping."""
    return len(_mappings) < MAPPINGS_MAX


def map_privately(descriptor: int, start: int, size: int) -> mmap.mmap:
    """Map a range of a file. A page is copied when it is first changed. On Unix, the mapping takes no descriptor."""
    if sys.platform == "win32":
        mapping = mmap.mmap(descriptor, size, access=mmap.ACCESS_COPY, offset=start)
    else:
        mapping = mmap.mmap(descriptor, size, access=mmap.ACCESS_COPY, offset=start, trackfd=False)
    _mappings.add(mapping)
    return mapping


def lock_for_reading(descriptor: int, start: int, size: int) -> None:
    """Lock a range until the descriptor and its mappings are gone. Do nothing if the system has no such locks."""
    if sys.platform == "linux":
        try:
            fcntl.fcntl(descriptor, _F_OFD_SETLK, _LOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, start, size, 0))
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOSYS):
                raise


def is_locked(descriptor: int, start: int = 0, size: int = 0) -> bool:
    """Return whether a reader has locked any of a range, or with a size of 0 of the rest. See `mappings_hold_locks`."""
    if sys.platform == "linux":
        wanted = _LOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, size, 0)
        kind: int = _LOCK.unpack(fcntl.fcntl(descriptor, _F_OFD_GETLK, wanted))[0]
        return kind != fcntl.F_UNLCK
    else:
        raise OSError("only Linux has such locks")


@functools.cache
def mappings_hold_locks() -> bool:
    """Return whether `is_locked` sees mappings of shared memory. A sandbox that only imitates Linux may differ."""
    if sys.platform != "linux":
        return False
    try:
        with open(create_in_memory("ringcast-probe"), "r+b") as writer:
            writer.truncate(1)
            with open(f"/proc/self/fd/{writer.fileno()}", "rb") as reader:
                lock_for_reading(reader.fileno(), 0, 1)
                mapping = map_privately(reader.fileno(), 0, 1)
            with mapping:
                return is_locked(writer.fileno())
    except OSError:
        return False


def create_in_memory(name: str) -> int:
    """Return the descriptor of a new file that is in no folder, or raise `OSError`. It exists only on Linux."""
    assert sys.platform == "linux"
    try:
        import ctypes  # `os.memfd_create` is missing from some builds of Python, such as conda-forge's

        descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _MFD_CLOEXEC)
    except (ImportError, AttributeError) as error:
        raise OSError(f"memfd_create is not available: {error}") from None
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create has failed")
    with contextlib.suppress(OSError):  # `/proc` keeps other users out in any case
        os.fchmod(descriptor, 0o600)
    return descriptor

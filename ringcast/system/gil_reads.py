"""Reads a small file of the kernel without releasing the GIL.

The watchdog reads one in each check. If it let the event loop run meanwhile, and that entered native code which holds
the GIL, the rest of the check would follow only after the stall. It would have missed the code that stalled, and would
take the stall for a suspension of the process. Among busy threads, it would also queue for the GIL after each call.
"""

import functools
import os
from pathlib import Path
from typing import Any

_SIZE = 4096


@functools.cache
def _c_library() -> Any:
    """Return the C library, whose functions `PyDLL` calls with the GIL held. None if Python lacks ctypes."""
    try:
        import ctypes  # slow to import, and needed only under a CPU limit

        return ctypes.PyDLL(None)
    except ImportError, OSError, TypeError:  # Windows raises the last.
        return None


def read_holding_gil(path: Path) -> bytes:
    """Return the beginning of a file that never makes its reader wait, or nothing if it cannot be read."""
    library = _c_library()
    if library is None:
        try:
            return path.read_bytes()
        except OSError:
            return b""

    import ctypes

    descriptor = library.open(os.fsencode(path), os.O_RDONLY | getattr(os, "O_CLOEXEC", 0))
    if descriptor < 0:
        return b""
    buffer = ctypes.create_string_buffer(_SIZE)
    size = library.read(descriptor, buffer, ctypes.c_size_t(_SIZE))
    library.close(descriptor)
    return buffer.raw[: max(size, 0)]

"""Replaces this process by a new Python, which keeps its id. Windows has no such call."""

from __future__ import annotations

import contextlib
import io
import logging
import os
import stat
import sys
from collections.abc import Mapping, Sequence

from ringcast.interpreter.memory import open_files

__all__ = ["CAN_REPLACE_PROCESS", "replace_process"]

CAN_REPLACE_PROCESS = sys.platform != "win32"


def replace_process(arguments: Sequence[str], environment: Mapping[str, str], folder: str) -> None:
    """Run this Python with other arguments in a folder. It does not return."""
    logging.shutdown()
    _close_written_files()
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):  # it may be closed
            stream.flush()
    os.chdir(folder)
    os.execve(sys.executable, [sys.executable, *arguments], environment)


def _close_written_files() -> None:
    """Write out what the application has left in the buffers of its files, as Python does at an ordinary exit."""
    for file in sorted(open_files(), key=_depth):
        with contextlib.suppress(Exception):  # It may be closed, have no descriptor, or be of any class.
            descriptor = file.fileno()
            # A pipe or a socket could block. The standard streams pass to the next program.
            if descriptor > 2 and file.writable() and stat.S_ISREG(os.fstat(descriptor).st_mode):
                file.close()


def _depth(file: io.IOBase) -> int:
    """Order the layers of a file, which must be closed from the outside in: text, compression, buffer, descriptor."""
    kind = type(file)
    if issubclass(kind, io.TextIOBase):
        return 0
    if issubclass(kind, io.RawIOBase):
        return 3
    return 2 if kind in (io.BufferedWriter, io.BufferedRandom) else 1

"""Replaces this process by a new Python, which keeps its id. Windows has no such call."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Mapping, Sequence

__all__ = ["CAN_REPLACE_PROCESS", "replace_process"]

CAN_REPLACE_PROCESS = sys.platform != "win32"


def replace_process(arguments: Sequence[str], environment: Mapping[str, str], folder: str) -> None:
    """Run this Python with other arguments in a folder. It does not return."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):  # it may be closed
            stream.flush()
    os.chdir(folder)
    os.execve(sys.executable, [sys.executable, *arguments], environment)

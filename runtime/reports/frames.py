"""Tells the application's stack frames from those of ringcast and the standard library."""

from __future__ import annotations

import os
import sys
from types import FrameType


def is_application(frame: FrameType) -> bool:
    """Return whether a frame runs code from outside ringcast and the standard library."""
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return package != "ringcast" and package not in sys.stdlib_module_names


def place_of(frame: FrameType) -> str:
    """Return ``shop/orders.py:24``: the file from its top package on, and the line."""
    path = frame.f_code.co_filename.split(os.sep)
    depth = str(frame.f_globals.get("__name__")).count(".") + 1 + (path[-1] == "__init__.py")
    return f"{'/'.join(path[-depth:])}:{frame.f_lineno}"

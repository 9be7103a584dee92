"""Calls into Windows' own libraries, for what Python's standard library does not offer there."""

from __future__ import annotations

import sys

if sys.platform == "win32":
    import ctypes
    from collections.abc import Callable
    from ctypes import wintypes
    from typing import Any

    INVALID_HANDLE = wintypes.HANDLE(-1).value

    def function(library: str, name: str, *arguments: Any, returns: Any = wintypes.BOOL) -> Callable[..., Any]:
        """Return a function of a system library. `last_error` tells why it has failed."""
        found = ctypes.WinDLL(library, use_last_error=True)[name]
        found.argtypes, found.restype = arguments, returns
        return found

    def last_error(path: str | None = None) -> OSError:
        """Return the error of this thread's last call."""
        code = ctypes.get_last_error()
        return OSError(None, ctypes.FormatError(code).strip(), path, code)

    def check(has_succeeded: object) -> None:
        """Raise `last_error` if a call has returned zero."""
        if not has_succeeded:
            raise last_error()

    close_handle = function("kernel32", "CloseHandle", wintypes.HANDLE)

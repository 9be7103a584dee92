"""Calls into Windows' own libraries, for what Python's standard library does not offer there.

Nothing of Windows is loaded before its first use, so tests on any system can import ringcast as Windows does.
"""

import sys

if sys.platform == "win32":
    import ctypes
    import functools
    import importlib
    from collections.abc import Callable
    from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID
    from typing import TYPE_CHECKING, Any

    __all__ = [
        "check",
        "close_handle",
        "create_file",
        "function",
        "last_error",
        "lock_far_byte",
        "msvcrt",
        "unlock_far_byte",
        "winapi",
    ]

    class _Late:
        """A module that is imported when one of its names is used."""

        def __init__(self, module: str) -> None:
            self._module = module

        def __getattr__(self, name: str) -> Any:
            if name.startswith("__"):  # tools such as freezegun inspect every global
                raise AttributeError(name)
            return getattr(importlib.import_module(self._module), name)

    if TYPE_CHECKING:
        import _winapi as winapi
        import msvcrt
    else:
        winapi = _Late("_winapi")
        msvcrt = _Late("msvcrt")

    def function(library: str, name: str, *arguments: Any, returns: Any = BOOL) -> Callable[..., Any]:
        """Return a function of a system library. `last_error` tells why it has failed."""

        @functools.cache
        def load() -> Any:
            found = ctypes.WinDLL(library, use_last_error=True)[name]
            found.argtypes = arguments
            found.restype = returns
            return found

        return lambda *given: load()(*given)

    def last_error(path: str | None = None) -> OSError:
        """Return the error of this thread's last call."""
        code = ctypes.get_last_error()
        return OSError(None, ctypes.FormatError(code).strip(), path, code)

    def check(has_succeeded: object) -> None:
        """Raise `last_error` if a call has returned zero."""
        if not has_succeeded:
            raise last_error()

    close_handle = function("kernel32", "CloseHandle", HANDLE)
    _create = function("kernel32", "CreateFileW", LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE, returns=HANDLE)

    def create_file(path: str, access: int, sharing: int, how: int, *, flags: int = 0, security: object = None) -> int:
        """Return a handle to a file."""
        handle: int = _create(path, access, sharing, security, how, flags, None)
        if handle == HANDLE(-1).value:
            raise last_error(path)
        return handle

    class _Overlapped(ctypes.Structure):
        _fields_ = (("status", LPVOID * 2), ("offset", ctypes.c_uint64), ("event", HANDLE))

    _FAR = 1 << 62
    _FAIL_IMMEDIATELY = 1
    _EXCLUSIVE = 2
    _lock_file = function("kernel32", "LockFileEx", HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID)
    _unlock_file = function("kernel32", "UnlockFileEx", HANDLE, DWORD, DWORD, DWORD, LPVOID)

    def lock_far_byte(handle: int, offset: int, *, is_shared: bool = False, waits: bool = False) -> bool:
        """Lock a byte far beyond a file's content, and return whether that has succeeded."""
        flags = (0 if is_shared else _EXCLUSIVE) | (0 if waits else _FAIL_IMMEDIATELY)
        where = _Overlapped(offset=_FAR + offset)
        return bool(_lock_file(handle, flags, 0, 1, 0, ctypes.byref(where)))

    def unlock_far_byte(handle: int, offset: int) -> None:
        """Undo `lock_far_byte`, if it has succeeded."""
        where = _Overlapped(offset=_FAR + offset)
        _unlock_file(handle, 0, 1, 0, ctypes.byref(where))

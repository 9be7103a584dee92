"""Keeps the workers of a web server on Windows from blocking their event loops, and with them their actors.

The workers share one listening socket, and a connection wakes them all. On Windows, those that come too late then wait
in ``accept`` for the next connection, although the socket was made non-blocking. So they take turns with a mutex, and
each accepts only if a connection still waits.

References:
    uvicorn, issue 2668. Apache HTTP Server, "Performance Tuning": accept serialization.
"""

import sys
from collections.abc import Generator
from contextlib import contextmanager

from ..interpreter.event_loop import shadow_method, unshadow_method

if sys.platform == "win32":
    import asyncio
    import functools
    import select
    import socket
    from ctypes import c_void_p
    from ctypes.wintypes import BOOL, HANDLE, LPCWSTR
    from typing import Any

    from .win32 import check, function, winapi

    _WAIT_MS = 20
    _create_mutex = function("kernel32", "CreateMutexW", c_void_p, BOOL, LPCWSTR, returns=HANDLE)
    _release_mutex = function("kernel32", "ReleaseMutex", HANDLE)

    @functools.cache
    def _mutex(port: int) -> int:
        check(handle := _create_mutex(None, False, f"ringcast-accept-{port}"))
        return int(handle)

    class _Listener(socket.socket):
        __slots__ = ()

        def accept(self) -> tuple[socket.socket, Any]:
            mutex = _mutex(self.getsockname()[1])
            if winapi.WaitForSingleObject(mutex, _WAIT_MS) == winapi.WAIT_TIMEOUT:
                raise BlockingIOError
            try:  # the mutex of a killed worker is taken over
                if not select.select([self], [], [], 0)[0]:
                    raise BlockingIOError
                return super().accept()
            finally:
                _release_mutex(mutex)


@contextmanager
def accepting_in_turns() -> Generator[None]:
    """In a worker on Windows, guard the sockets that are given to the running loop's ``create_server`` meanwhile."""
    if sys.platform == "win32":
        import multiprocessing  # imported late: it is slow, and a worker has it already

        loop = asyncio.get_running_loop()
        is_worker = multiprocessing.parent_process() is not None and isinstance(loop, asyncio.SelectorEventLoop)
        if is_worker and "create_server" not in vars(loop):
            create = loop.create_server

            def create_server(*arguments: Any, **options: Any) -> Any:
                if type(given := options.get("sock")) is socket.socket:
                    given.__class__ = _Listener
                return create(*arguments, **options)

            shadow_method(loop, "create_server", create_server)
            try:
                yield
            finally:
                unshadow_method(loop, "create_server")
            return
    yield

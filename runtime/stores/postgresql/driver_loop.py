"""The event loop that asyncpg is given, so that it connects while the application's default executor is full.

Giving asyncpg an IP address instead would not do. It needs the host's name to verify a certificate, for the servers
that route by the name in the TLS handshake, and to find a password in ``.pgpass``.
"""

import asyncio
from typing import Any

from ringcast.system import host_names


def loop_for(host: str | None) -> object:
    """Return the `loop` argument of ``asyncpg.connect``. If `host` is None, the driver chooses one."""
    loop = asyncio.get_running_loop()
    if host_names.needs_default_executor(host or "localhost"):
        return _ResolvingLoop(loop)
    return loop


class _ResolvingLoop:
    """Passes everything on to a loop, except for making TCP connections."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.create_connection = host_names.create_connection

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loop, name)

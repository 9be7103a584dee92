"""Opens an HTTP port, alone or together with the other worker processes of one service."""

from __future__ import annotations

import contextlib
import hashlib
import multiprocessing
import os
import socket
import sys
from pathlib import Path

from ringcast.errors import ConfigError

from ...discovery.address import join_address
from ...security.variables import variable

FEATURE = "http"
"""The feature under which a member announces its `port_identity`."""

_IMPORTED_IN = os.getpid()


def is_worker() -> bool:
    """Return whether this process is a worker of ``ringcast up --workers``, uvicorn, gunicorn or the like."""
    return (
        variable("RINGCAST_GROUP") is not None
        or os.getpid() != _IMPORTED_IN
        or multiprocessing.parent_process() is not None
        or "gunicorn.arbiter" in sys.modules
    )


def listen(host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """Return a listening socket. Other processes of this user may open a shared port too.

    Raises:
        ConfigError: If the port is in use, or the host is not an address of this machine.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server(
            (host, port), family=family, reuse_port=is_shared and port != 0, dualstack_ipv6=host == "::"
        )
    except (OSError, ValueError) as error:
        why = str(getattr(error, "strerror", None) or error).partition(" (while")[0]
        raise ConfigError(
            f"cannot serve HTTP on {join_address(host, port)}: {why}; give another address, or port 0 for a free port"
        ) from None
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted connections inherit it
    return listener


def port_identity(host: str, port: int) -> str:
    """Return a text that is equal only for processes to which this address means the same port."""
    parts = [socket.gethostname(), join_address(host, port)]
    with contextlib.suppress(OSError):
        parts += [Path("/proc/sys/kernel/random/boot_id").read_text(), os.readlink("/proc/self/ns/net")]
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]

"""Opens an HTTP port, alone or together with the other worker processes of one service."""

import contextlib
import errno
import hashlib
import multiprocessing
import os
import socket
import sys
from collections.abc import Iterator

from ringcast.errors import ConfigError
from ringcast.security.private import user_data
from ringcast.security.variables import variable
from ringcast.system.locks import lock
from ringcast.system.machine import network_name

from ...discovery.transport.address import join_address

_IMPORTED_IN = os.getpid()


class PortInUse(ConfigError):
    """Another socket listens on the port."""


def is_worker() -> bool:
    """Return whether this process is a worker of ``ringcast up --workers``, uvicorn, gunicorn or the like."""
    return (
        variable("RINGCAST_GROUP") is not None
        or os.getpid() != _IMPORTED_IN
        or multiprocessing.parent_process() is not None
        or "gunicorn.arbiter" in sys.modules
    )


def reachable_host(host: str, advertised: str | None) -> str:
    """Return the host to listen on. ``0.0.0.0`` also covers IPv6 if the node advertises such an address."""
    return "::" if host == "0.0.0.0" and (advertised or "").startswith("[") else host


def listen(host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """Return a listening socket. Other processes of this user may open a shared port too.

    Raises:
        ConfigError: If the port is in use, or the host is not an address of this machine.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family, reuse_port=is_shared, dualstack_ipv6=host == "::")
    except (OSError, ValueError) as error:
        why = str(getattr(error, "strerror", None) or error).partition(" (while")[0]
        refusal = PortInUse if getattr(error, "errno", None) == errno.EADDRINUSE else ConfigError
        raise refusal(
            f"cannot serve HTTP on {join_address(host, port)}: {why}; give another address, or port 0 for a free port"
        ) from None
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # accepted connections inherit it
    return listener


@contextlib.contextmanager
def reserved(host: str, port: int, cluster: str) -> Iterator[None]:
    """Keep other clusters' workers off a shared port; the kernel would spread requests over both.

    Each worker holds a shared lock on a file named for the port and its cluster. Without a writable data folder, as in
    a read-only container, nothing is checked.

    Raises:
        ConfigError: If workers of another cluster hold the port.
    """
    with contextlib.ExitStack() as held:
        try:
            folder = user_data() / "ports" / port_identity(host, port)
            for part in (folder.parents[1], folder):
                part.mkdir(0o700, parents=True, exist_ok=True)
            own = folder / hashlib.sha256(cluster.encode()).hexdigest()[:16]
            with (folder / ".turn").open("a") as turn:
                lock(turn.fileno(), waits=True)
                for other in set(folder.glob("[!.]*")) - {own}:
                    with other.open("a") as file:
                        lock(file.fileno())
                lock(held.enter_context(own.open("a")).fileno(), is_shared=True, waits=True)
        except BlockingIOError:
            why = "the port is in use by workers of another cluster; give another port"
            raise ConfigError(f"cannot serve HTTP on {join_address(host, port)}: {why}") from None
        except OSError, ConfigError:
            pass
        yield


def port_identity(host: str, port: int) -> str:
    """Return a text that is equal only for processes to which this address means the same port."""
    parts = [socket.gethostname(), join_address(host, port), *network_name()]
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]

"""A synchronous PostgreSQL standby that can be promoted, and PgBouncer.

Both come from Debian's packages, and run on the loopback in temporary folders.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.servers import (
    START,
    Server,
    free_port,
    postgresql_server,
    program,
    server_folder,
    wait_until_ready,
)

__all__ = ["Pair", "pgbouncer", "postgresql_pair", "said"]


@dataclass
class Pair:
    """A primary and its synchronous standby.

    Attributes:
        primary: Acknowledges a write only after the standby has it on disk.
        standby: Accepts no writes until it is promoted.
        address: The value for ``store=``: both hosts, the standby first.
    """

    primary: Server
    standby: Server
    address: str

    def promote(self) -> None:
        """Have the standby take writes from now on."""
        assert said(self.standby, "SELECT pg_promote()") == "t"


def said(server: Server, query: str) -> str:
    """Run a query, and return its result as text."""
    command = ["psql", "-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-d", server.address, "-c", query]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@contextmanager
def postgresql_pair(*, install: bool = False) -> Iterator[Pair]:
    """Run a PostgreSQL with a synchronous standby.

    Raises:
        NoServer: If PostgreSQL is not on this machine.
    """
    with postgresql_server(install=install) as primary, server_folder(primary.user) as folder:
        programs, data, port = Path(primary.command[0]).parent, folder / "data", free_port()
        copy = [
            str(programs / "pg_basebackup"),
            "-d",
            primary.address,
            "-D",
            str(data),
            "-R",
            "-c",
            "fast",
            "--no-sync",
        ]
        copied = subprocess.run(copy, capture_output=True, text=True, cwd="/", user=primary.user, check=False)
        assert copied.returncode == 0, copied.stderr
        options = {
            "port": port,
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": folder,
            "cluster_name": "standby",  # the name under which the standby replicates
            "fsync": "off",  # skips the initial sync of the whole copy; no test cuts the power
        }
        command = [primary.command[0], "-D", str(data)]
        command += [part for name, value in options.items() for part in ("-c", f"{name}={value}")]
        address = primary.address.replace(str(primary.port), str(port))
        standby = Server(address, port, command, folder / "log", primary.user, primary.stop_signal)
        standby.start()
        try:
            wait_until_ready(programs, port)
            said(primary, "ALTER SYSTEM SET synchronous_standby_names = 'standby'")
            said(primary, "SELECT pg_reload_conf()")
            end = time.monotonic() + START
            while said(primary, "SELECT sync_state FROM pg_stat_replication") != "sync":
                assert time.monotonic() < end, "the standby does not follow"
                time.sleep(0.05)
            both = address.replace(f":{port}", f":{port},127.0.0.1:{primary.port}")
            yield Pair(primary, standby, both)
        finally:
            standby.kill()  # nothing of it is needed any more


@contextmanager
def pgbouncer(server: Server, mode: str, *, install: bool = False) -> Iterator[Server]:
    """Run PgBouncer in front of a server.

    Args:
        server: A PostgreSQL server.
        mode: The pool mode, ``session`` or ``transaction``.
        install: Whether to install PgBouncer if it is missing.

    Raises:
        NoServer: If PgBouncer is not installed.
    """
    path = program("pgbouncer", folder=Path("/usr/sbin"), install=install)
    with server_folder(server.user) as folder:
        port = free_port()
        (folder / "users").write_text('"ringcast" ""\n')
        (folder / "ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={server.port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = trust\n"
            f"auth_file = {folder / 'users'}\npool_mode = {mode}\ndefault_pool_size = 4\n"
        )
        address = server.address.replace(str(server.port), str(port))
        bouncer = Server(address, port, [path, str(folder / "ini")], folder / "log", server.user)
        bouncer.start()
        try:
            yield bouncer
        finally:
            bouncer.kill()  # a graceful stop would wait for the clients

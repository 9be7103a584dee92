"""Real PostgreSQL and Redis servers, from Debian's packages: on the loopback, each in a folder of its own.

The servers and their data are removed when the block ends. A missing package is installed; if that is impossible, the
tests that need it are skipped, or fail if ``TESTS_NEED_PROGRAMS`` is set, as it is in CI.
``python -m tests.servers [PROGRAM ...]`` installs ahead of time, so that this counts against no test's time limit.

Nothing is installed or started on Windows. There, ``TESTS_POSTGRESQL`` may give the address of a server, on which the
tests create and drop databases.

The benchmarks use this module too, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest import SkipTest
from urllib.parse import urlsplit

if sys.platform != "win32":
    import fcntl
    import pwd

PROGRAMS = {
    "chromium": "chromium",
    "curl": "curl",
    "faketime": "faketime",
    "ip": "iproute2",
    "nft": "nftables",
    "openssl": "openssl",
    "pgbouncer": "pgbouncer",
    "postgres": "postgresql",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "psql": "postgresql-client",
    "redis-server": "redis-server",
    "sqlite3": "sqlite3",
    "systemd-analyze": "systemd",
    "unshare": "util-linux",
}
"""The programs that tests run, with their Debian packages."""

START = 30.0
"""Seconds for a server to answer."""

_PORTS = range(12_000, 32_000)
"""Below the ephemeral ports, which the kernel gives to outgoing connections and to sockets bound to port 0."""
_ports = itertools.islice(itertools.cycle(_PORTS), os.getpid() * 397 % len(_PORTS), None)
"""The ports to try next. Processes that were started together begin far apart."""

_EXECUTE = """
import asyncio, sys, asyncpg
async def execute(address, statement):
    connection = await asyncpg.connect(address)
    await connection.execute(statement)
    await connection.close()
asyncio.run(execute(*sys.argv[1:]))
"""
"""A program that runs one statement. The caller may be inside an event loop."""


class NoServer(SkipTest):
    """The server is not available on this machine, which skips a test. The text gives the reason and the remedy."""


@dataclass
class Server:
    """A server that can be restarted on the same port with the same data.

    Attributes:
        address: The value for ``store=``.
        port: The listening port.
        command: The command that starts it. Empty for a server that was given, which tests cannot stop.
    """

    address: str
    port: int
    command: list[str]
    log: Path
    user: str | None = None
    stop_signal: signal.Signals = signal.SIGTERM
    process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server, and wait until it accepts connections."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, cwd="/", user=self.user)
        end = time.monotonic() + START
        while True:
            if self.process.poll() is not None or time.monotonic() > end:
                raise AssertionError(f"{self.command[0]} did not start:\n{self.log.read_text()}")
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port), 1):
                return
            time.sleep(0.02)  # the port is the only sign of readiness

    def kill(self) -> None:
        """Kill the server, losing its unwritten data."""
        self._need_control()
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def stop(self) -> None:
        """Stop the server cleanly."""
        self._need_control()
        if self.process is not None:
            self.process.send_signal(self.stop_signal)
            try:
                self.process.wait(10)
            except subprocess.TimeoutExpired:
                self.kill()
            self.process = None

    def _need_control(self) -> None:
        if not self.command:
            raise NoServer("this test stops its server, and TESTS_POSTGRESQL names one that is not ours")


@contextmanager
def redis_server(*, install: bool = True, settings: Mapping[str, str] | None = None) -> Iterator[Server]:
    """Run Redis, by default with settings that lose no write.

    Raises:
        NoServer: If Redis is not installed.
    """
    redis = program("redis-server", install=install)
    with server_folder(None) as folder:
        port = free_port()
        server = Server(f"redis://127.0.0.1:{port}/0", port, [], folder / "log")
        options = {"port": port, "bind": "127.0.0.1", "dir": folder, "appendonly": "yes", "appendfsync": "always"}
        options |= {"save": "", "daemonize": "no", **(settings or {})}
        server.command = [redis, *(part for name, value in options.items() for part in (f"--{name}", str(value)))]
        server.start()
        try:
            yield server
        finally:
            server.kill()


@contextmanager
def postgresql_server(
    *, install: bool = True, max_connections: int | None = None, settings: Mapping[str, str] | None = None
) -> Iterator[Server]:
    """Run PostgreSQL. Under root another user is used, because PostgreSQL refuses to run as root.

    Raises:
        NoServer: If PostgreSQL is not installed.
    """
    if sys.platform == "win32":
        with _database_on(os.environ.get("TESTS_POSTGRESQL")) as given:
            yield given
        return
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: int(path.parent.name))
    programs = found[-1] if found else Path("/usr/lib/postgresql/15/bin")
    programs = Path(os.environ.get("TESTS_POSTGRESQL_BIN", programs))
    postgres = program("postgres", "postgresql", folder=programs, install=install)
    user = _server_user() if os.getuid() == 0 else None
    with server_folder(user) as folder:
        port = free_port()
        data = folder / "data"
        archive = _empty_data_folder(Path(postgres).parent, user)
        subprocess.run(["tar", "-xpf", "-"], input=archive, cwd=folder, user=user, check=True)
        options = {"port": port, "listen_addresses": "127.0.0.1", "unix_socket_directories": str(folder)}
        options |= settings or {}
        if max_connections is not None:
            options["max_connections"] = max_connections
        command = [
            postgres,
            "-D",
            str(data),
            *(part for one in options.items() for part in ("-c", "=".join(map(str, one)))),
        ]
        server = Server(f"postgresql://ringcast@127.0.0.1:{port}/postgres", port, command, folder / "log", user)
        server.stop_signal = signal.SIGINT  # fast shutdown, which does not wait for clients
        server.start()
        wait_until_ready(Path(postgres).parent, port)
        try:
            yield server
        finally:
            server.stop()


@functools.cache
def _empty_data_folder(programs: Path, user: str | None) -> bytes:
    """Return a tar archive of a new PostgreSQL folder named ``data``. Unpacking it is much faster than initdb."""
    with server_folder(user) as folder:
        initdb = [str(programs / "initdb"), "-D", "data", "-U", "ringcast", "-A", "trust", "--no-sync"]
        made = subprocess.run(initdb, capture_output=True, text=True, cwd=folder, user=user, check=False)
        assert made.returncode == 0, made.stderr
        return subprocess.check_output(["tar", "-cf", "-", "data"], cwd=folder)


@contextmanager
def _database_on(address: str | None) -> Iterator[Server]:
    """Create an empty database on a running PostgreSQL, and drop it at the end."""
    if not address:
        raise NoServer("no PostgreSQL is started on Windows: put the address of one into TESTS_POSTGRESQL")
    name, parts = f"ringcast_test_{uuid.uuid4().hex}", urlsplit(address)
    execute = [sys.executable, "-c", _EXECUTE, address]
    subprocess.run([*execute, f"CREATE DATABASE {name}"], check=True, timeout=START)
    try:
        yield Server(parts._replace(path=f"/{name}").geturl(), parts.port or 5432, [], Path(os.devnull))
    finally:
        subprocess.run([*execute, f"DROP DATABASE {name} WITH (FORCE)"], check=True, timeout=START)


def wait_until_ready(programs: Path, port: int) -> None:
    ask = [str(programs / "pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(port), "-t", "10"]
    end = time.monotonic() + START
    while subprocess.run(ask, check=False).returncode:
        assert time.monotonic() < end, "PostgreSQL takes connections, and is not ready"
        time.sleep(0.05)


def program(name: str, package: str | None = None, *, folder: Path = Path("/usr/bin"), install: bool = True) -> str:
    """Return the path of a program from a Debian package, by default the one in `PROGRAMS` or of the same name.

    Raises:
        NoServer: If the program is missing, and `install` is false or the package cannot be installed.
        FileNotFoundError: In place of `NoServer`, if it was to be installed and ``TESTS_NEED_PROGRAMS`` is set.
    """
    if sys.platform == "win32":
        raise NoServer(f"this test runs Debian's {name}")
    package = package or PROGRAMS.get(name, name)
    with turn(__file__):  # apt refuses to run twice, and a half-installed package must not be used
        errors = _install([package]) if install and _find(name, folder) is None else "it was not tried"
        if (found := _find(name, folder)) is not None:
            return found
    missing = FileNotFoundError if install and os.environ.get("TESTS_NEED_PROGRAMS") else NoServer
    raise missing(f"{name} is not here: let root do apt-get install {package} ({errors[-200:].strip()})")


@contextmanager
def turn(file: str, *, shared: bool = False) -> Iterator[None]:
    """Let test workers take turns, by a lock on a file. No test that needs its turn runs on Windows."""
    with Path(file).open() as lock:
        if sys.platform != "win32":
            fcntl.flock(lock, fcntl.LOCK_SH if shared else fcntl.LOCK_EX)
        yield


def _install(packages: Iterable[str]) -> str:
    """Install packages without starting their services, and return the error output."""
    if os.getuid() or shutil.which("apt-get") is None:
        return "that takes root, and apt-get"
    environment = {**os.environ, "RUNLEVEL": "1", "DEBIAN_FRONTEND": "noninteractive"}
    apt = ["apt-get", "-o", "Acquire::Retries=3", "-o", "DPkg::Lock::Timeout=120"]
    subprocess.run([*apt, "update"], capture_output=True, check=False, env=environment)
    command = [*apt, "install", "-y", "--no-install-recommends", *packages]
    return subprocess.run(command, capture_output=True, text=True, check=False, env=environment).stderr


def _find(name: str, folder: Path = Path("/usr/bin")) -> str | None:
    if (folder / name).exists():
        return str(folder / name)
    newest = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"))
    return str(newest[-1]) if newest else shutil.which(name) or shutil.which(name, path="/usr/sbin")


def _server_user() -> str:
    """Return a user that servers may run as."""
    for name in ("postgres", "nobody"):
        with contextlib.suppress(KeyError):
            return pwd.getpwnam(name).pw_name
    raise NoServer("PostgreSQL does not run as root, and there is neither a user postgres nor nobody")


@contextmanager
def server_folder(user: str | None) -> Iterator[Path]:
    """Make a temporary folder for a server that runs as `user`, or else as the present user."""
    parent = None if user is None else _reachable_folder(user, tempfile.gettempdir())
    with tempfile.TemporaryDirectory(prefix="ringcast-server-", dir=parent, ignore_cleanup_errors=True) as name:
        if user is not None:
            shutil.chown(name, user)
        yield Path(name)


@functools.cache
def _reachable_folder(user: str, preferred: str) -> str:
    """Return a folder for temporary files that a user can enter. Root's ``TMPDIR`` may lie inside a private one."""
    for folder in (preferred, "/tmp", "/var/tmp"):
        can_enter = subprocess.run(["test", "-x", folder], cwd="/", user=user, check=False).returncode == 0
        if can_enter and os.access(folder, os.W_OK):
            return folder
    raise PermissionError(f"the user {user} cannot enter {preferred}, /tmp or /var/tmp: set TMPDIR to an open folder")


def free_port() -> int:
    """Return a loopback port that is free for TCP and UDP, and that the kernel gives to no other socket meanwhile."""
    for port in itertools.islice(_ports, len(_PORTS)):
        with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            return port
    raise OSError(f"no port from {_PORTS[0]} to {_PORTS[-1]} is free on 127.0.0.1")


def main(names: Sequence[str]) -> None:
    """Install the named programs if they are missing, and print where they are."""
    with turn(__file__):
        if missing := {PROGRAMS.get(name, name) for name in names if _find(name) is None}:
            _install(sorted(missing))  # one run of apt is faster than one for each
    for name in names:
        print(program(name))


if __name__ == "__main__":
    main(sys.argv[1:] or list(PROGRAMS))

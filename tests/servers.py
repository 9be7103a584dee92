"""Database servers for tests. A missing server is installed; if that is impossible, its tests are skipped.

``python -m tests.servers`` installs them ahead of time, so that the installation counts against no test's time limit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import pytest

from benchmarks import servers
from benchmarks.servers import NoServer, Server

__all__ = ["Server", "postgresql_server", "program", "redis_server"]


def postgresql_server() -> AbstractContextManager[Server]:
    """Run a PostgreSQL."""
    return _or_skip(servers.postgresql_server(install=True))


def redis_server() -> AbstractContextManager[Server]:
    """Run a Redis."""
    return _or_skip(servers.redis_server(install=True))


def program(name: str, package: str | None = None) -> str:
    """Return the path of a program from a Debian package, which by default has the same name."""
    try:
        return servers._program(name, package or name, Path("/usr/bin"), install=True)
    except NoServer as error:
        pytest.skip(str(error))


@contextmanager
def _or_skip(server: AbstractContextManager[Server]) -> Iterator[Server]:
    with ExitStack() as stack:
        try:
            running = stack.enter_context(server)
        except NoServer as error:
            pytest.skip(str(error))
        yield running


def main() -> None:
    """Install each server if it is missing, and check that it starts."""
    for name, run in (("PostgreSQL", servers.postgresql_server), ("Redis", servers.redis_server)):
        try:
            with run(install=True):
                print(f"{name} starts")
        except NoServer as error:
            print(f"{name}: its tests will be skipped: {error}")
    for name, package in (("chromium", None), ("prometheus", None), ("systemd-analyze", "systemd")):
        try:
            print(f"{program(name, package)} is installed")
        except pytest.skip.Exception as error:
            print(f"{name}: its tests will be skipped: {error}")


if __name__ == "__main__":
    main()

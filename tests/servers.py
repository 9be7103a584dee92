"""Database servers for tests. A missing server is installed; if that is impossible, its tests are skipped.

``python -m tests.servers`` installs them ahead of time, so that the installation counts against no test's time limit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest

from benchmarks import servers
from benchmarks.servers import NoServer, Server

__all__ = ["Server", "postgresql_server", "redis_server"]


def postgresql_server() -> AbstractContextManager[Server]:
    """Run a PostgreSQL."""
    return _or_skip(servers.postgresql_server(install=True))


def redis_server() -> AbstractContextManager[Server]:
    """Run a Redis."""
    return _or_skip(servers.redis_server(install=True))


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


if __name__ == "__main__":
    main()

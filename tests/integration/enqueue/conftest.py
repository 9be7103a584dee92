"""A PostgreSQL server, and on it a new database with a table of orders for each test."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.integration.enqueue.shop import Database, new_database
from tests.servers import Server, postgresql_server


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    with postgresql_server() as running:
        yield running


@pytest.fixture
async def database(server: Server) -> AsyncIterator[Database]:
    async with new_database(server) as made:
        yield made

"""A PostgreSQL store that was emptied, replaced or rolled back is refused."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from typing import Any, cast

import asyncpg
import pytest
import pytest_asyncio

from ringcast.errors import NOT_SENT, StoreError
from ringcast.runtime.stores import Claim, Outcome, Store, Write, store_at
from tests.servers import Server
from tests.unit.runtime.stores.conftest import empty


@pytest_asyncio.fixture
async def admin(postgresql: Server) -> AsyncIterator[Any]:
    connection: Any = await cast("Any", asyncpg).connect(postgresql.address)
    yield connection
    await connection.close()


@pytest_asyncio.fixture
async def store(postgresql: Server) -> AsyncIterator[Store]:
    await empty(postgresql.address)
    found = store_at(postgresql.address)
    await found.open()
    yield found
    await found.close()


def write(ver: int, id: str = "a") -> Write:
    return Write(id, ver, os.urandom(16), 1, b"state")


async def refusal(store: Store, asked: Claim | Write) -> str:
    with pytest.raises(StoreError) as refused:
        await (store.claim(asked) if isinstance(asked, Claim) else store.write(asked))
    assert refused.value.certainty is NOT_SENT
    return str(refused.value)


CLAIM = Claim("a", "one", 1, "node")


async def test_a_replaced_store_receives_no_writes_meant_for_the_first(store: Store, admin: Any) -> None:
    assert (await store.claim(CLAIM)) is not None
    await admin.execute("UPDATE ringcast_store SET id = 'another'")
    assert "is not the store that was opened: its id is another" in await refusal(store, write(1))
    assert "is not the store that was opened" in await refusal(store, CLAIM)
    assert "is not the store that was opened" in await refusal(store, Claim("b", "one", 1, "node"))
    rows = await admin.fetch("SELECT id, ver, payload FROM ringcast_state")
    assert [tuple(row) for row in rows] == [("a", 1, None)]


async def test_a_server_without_the_tables_has_lost_the_store(store: Store, postgresql: Server) -> None:
    assert (await store.claim(CLAIM)) is not None
    await empty(postgresql.address)
    assert "is not the store that was opened: its id is none" in await refusal(store, write(1))
    assert "is not the store that was opened: its id is none" in await refusal(store, CLAIM)


@pytest.mark.parametrize("change", ["SET ver = 1, op_id = NULL", "DELETE"])
async def test_a_lower_row_version_reveals_a_rollback(store: Store, admin: Any, change: str) -> None:
    assert (await store.claim(CLAIM)) is not None
    for ver in (1, 2):
        assert (await store.write(write(ver))).outcome is Outcome.COMMITTED
    await admin.execute("DELETE FROM ringcast_state" if change == "DELETE" else f"UPDATE ringcast_state {change}")
    assert "has come back in an older state: a has version" in await refusal(store, write(3))
    assert "has come back in an older state" in await refusal(store, Claim("b", "one", 1, "node"))
    await store.close()
    await store.open()
    assert (await store.claim(CLAIM)) is not None


async def test_a_fenced_write_is_not_taken_for_a_rollback(store: Store) -> None:
    assert (await store.claim(CLAIM)) is not None
    assert (await store.claim(CLAIM)) is not None
    assert (await store.write(write(1))).outcome is Outcome.FENCED
    assert (await store.claim(Claim("a", "one", 0, "node"))) is None


@pytest.mark.parametrize("rollback", ["UPDATE ringcast_state SET ver = 1, payload = ''", "DELETE FROM ringcast_state"])
async def test_a_claim_does_not_load_a_row_that_was_rolled_back(store: Store, admin: Any, rollback: str) -> None:
    assert (await store.claim(CLAIM)) is not None
    assert (await store.write(write(1))).outcome is Outcome.COMMITTED
    await admin.execute(rollback)
    assert "has come back in an older state: a has version" in await refusal(store, CLAIM)
    assert "has come back in an older state" in await refusal(store, write(2))

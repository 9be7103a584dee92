"""``ringcast store init`` prepares a database without a node, and a function that is granted to PUBLIC stays closed."""

from __future__ import annotations

import asyncio
from typing import Any, cast
from urllib.parse import urlsplit

import asyncpg
import pytest

from ringcast import Client, NodeConfig, StoreError, init_store
from tests.integration.enqueue.shop import NOWHERE, Database, Ledger, connected, recorded

pytestmark = pytest.mark.slow

errors = cast("Any", asyncpg)
SEND = """SELECT ringcast_send('enqueue.Ledger', 'ann', 'record', '{"number": 2}')"""
OPEN_TO_PUBLIC = "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO PUBLIC"


async def may_send(address: str) -> bool:
    async with connected(address) as connection:
        try:
            await connection.execute(SEND)
        except errors.InsufficientPrivilegeError:
            return False
    return True


@pytest.mark.thorough
async def test_messages_can_be_sent_before_any_node_has_started(database: Database) -> None:
    address = f"{database.address}?schema=work"
    await asyncio.gather(*(asyncio.to_thread(init_store, address) for _ in range(3)))
    client = Client(NOWHERE)
    await client.send(database.admin, client.ref(Ledger, "ann").record, 1)
    await database.admin.execute(SEND.replace("ringcast_send", "work.ringcast_send"))

    assert init_store(address) is False
    async with database.node(store=address) as node:
        assert await recorded(node, "ann", 2) == [1, 2]


async def test_it_revokes_the_function_from_public_and_keeps_other_grants(database: Database) -> None:
    assert init_store(database.address) is True
    stranger = await database.role()
    billing = await database.role("EXECUTE ON FUNCTION ringcast_send(text, text, text, jsonb)")
    assert not await may_send(stranger)

    await database.admin.execute(OPEN_TO_PUBLIC)
    not_the_owner = await database.role("ALL ON ALL TABLES IN SCHEMA public")
    with pytest.raises(StoreError, match=r"may not revoke.*REVOKE ALL ON FUNCTION"):
        init_store(not_the_owner)

    init_store(database.address)
    assert not await may_send(stranger)
    assert await may_send(billing)


async def test_it_keeps_the_limit_of_running_nodes(database: Database) -> None:
    async with database.node(config=NodeConfig(max_state_bytes=70_000)):
        await asyncio.to_thread(init_store, database.address)
        with pytest.raises(errors.ProgramLimitExceededError, match="70000"):
            await database.admin.execute("SELECT ringcast_send('a', 1, 'b', to_jsonb(repeat('x', 80000)))")


async def test_a_grant_to_public_lets_nobody_in(database: Database) -> None:
    init_store(database.address)
    stranger = await database.role()
    billing = await database.role("EXECUTE ON FUNCTION ringcast_send(text, text, text, jsonb)")
    await database.admin.execute(OPEN_TO_PUBLIC)
    assert await may_send(billing)
    assert await may_send(database.address)

    role = urlsplit(stranger).username
    with pytest.raises(errors.InsufficientPrivilegeError, match="PUBLIC does not count"):
        await database.admin.execute(f"SET LOCAL ROLE {role}; {SEND}")  # as PostgREST runs a visitor's request
    async with connected(stranger) as connection:
        with pytest.raises(errors.InsufficientPrivilegeError) as caught:
            await connection.execute(SEND)
    await database.admin.execute(caught.value.hint.partition("run: ")[2])
    assert await may_send(stranger)

"""Stored collections and sent messages on the real stores, and between real processes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringcast import Node
from tests.integration import transfers
from tests.servers import postgresql_server, redis_server
from tests.unit.runtime.durable.collections import test_stored_collections
from tests.unit.runtime.durable.outbox import test_send

pytestmark = pytest.mark.slow


@pytest.fixture(params=["sqlite", "postgresql", "redis"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/state.db"
        return
    with (postgresql_server if request.param == "postgresql" else redis_server)() as server:
        yield server.address


@pytest.mark.smoke
async def test_each_store_keeps_collections_and_unsent_messages(store: str) -> None:
    async with Node(discovery=[], hosts=[test_send, test_stored_collections], store=store) as node:
        await test_stored_collections.compare_with_a_list_and_a_dict(node, 80)
        await node.ref(test_send.Sender, 0).post(node.ref(test_send.Inbox, 0), *range(300), seconds=0.001)
    async with Node(discovery=[], hosts=[test_send], store=store) as node, asyncio.timeout(60):
        while not node.stats()["messages_sent"] or node.stats()["messages_unsent"]:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        assert await node.ref(test_send.Inbox, 0).taken() == list(range(300))


async def test_transfers_arrive_once_and_in_order_under_faults() -> None:
    with postgresql_server() as server:
        summary, wrong = await transfers.run(server, 800, rounds=1, pause=1.0)
    assert not wrong, summary

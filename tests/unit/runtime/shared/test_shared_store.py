"""Shared objects in a store that nodes outside the cluster's view use too."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from ringcast import Node
from ringcast.runtime.shared.items import MemoryItems
from ringcast.runtime.shared.queues.ledger import OWNERSHIP_CHECK_INTERVAL
from ringcast.runtime.shared.queues.queue_ledger import QueueLedger
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.shared.queues.test_ledger import ask

SCRIPT = """
import asyncio, sys
from ringcast import Node, StoreError

async def main(store, *clusters):
    for cluster in clusters:
        async with Node(cluster=cluster, discovery=[], store=store) as node, node.lock("x"):
            for name in ("mine", "yours"):
                for use in (node.queue(name).put(1), node.dict(name).set(1, 1)):
                    try:
                        await use
                        print("used", end=" ")
                    except StoreError as error:
                        print("refused" if "is used by node" in str(error) else error, end=" ")
        print()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
async def test_another_service_may_use_other_names_and_a_lone_script_other_queues(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("RINGCAST_GROUP", raising=False)
    store, cluster = f"sqlite:///{tmp_path}/both.db", new_cluster()
    async with Node(cluster=cluster, discovery=[], hosts=[], store=store) as node, node.lock("x"):
        await node.queue("mine").put(0)
        await node.dict("mine").set(1, 0)
        async with node.queue("mine").take():
            command = sys.executable, "-c", SCRIPT, store, new_cluster(), cluster
            script = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
            lines = (await script.communicate())[0].decode().splitlines()
            assert [line.split() for line in lines] == [["refused"] * 2 + ["used"] * 2, ["refused"] + ["used"] * 3]
        assert await node.queue("mine").waiting() == 0


async def test_an_owner_that_only_reads_writes_once_another_has_used_its_row() -> None:
    items = MemoryItems()
    ledger = QueueLedger(items)
    await ledger.load()
    for now in (1000.0, 1001.0 + OWNERSHIP_CHECK_INTERVAL):
        await ledger.advance(now, {"b 1"})
        assert not items.changes
    await ask(items, 1, puts=[(1, [b"x", 0.0, None, None])])
    await ledger.advance(1002.0 + 2 * OWNERSHIP_CHECK_INTERVAL, {"b 1"})
    assert items.changes, "the store fences this write, which makes the owner reload the row"

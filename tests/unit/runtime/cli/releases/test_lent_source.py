"""A check reads the SQLite file of another member."""

import asyncio
from pathlib import Path

import pytest

from ringcast import DurableActor, Node, StoreError
from ringcast.runtime.cli.releases.store_check import LentSource
from ringcast.runtime.node import store_pages
from ringcast.runtime.stores.transfer import Table


class Picture(DurableActor[bytes], name="lent.Picture"):
    async def set(self, content: bytes) -> None:
        self.state = content


def source_of(node: Node) -> LentSource:
    return LentSource(node._options.trust, {"id": node.id, "address": node.address, "name": "the hub"})


async def test_all_rows_arrive_unless_the_reader_pauses_for_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_pages, "PAGE_BYTES", 4000)
    async with Node(discovery=[], store=f"sqlite:///{tmp_path / 'lab.db'}") as node:
        for key in range(3):
            await node.ref(Picture, key).set(bytes([key + 1]) * 3000)
        rows = [row async for batch in source_of(node).read() if batch.table is Table.ROWS for row in batch.records]
        payloads = b"".join(row[Table.ROWS.columns.index("payload")] or b"" for row in rows)
        assert all(bytes([key + 1]) * 3000 in payloads for key in range(3))

        monkeypatch.setattr(store_pages, "ABANDONED_AFTER", 0)
        with pytest.raises(StoreError, match="has ended the snapshot"):
            await anext(source_of(node).read())
        await asyncio.sleep(0)


async def test_only_a_lender_sends_its_store() -> None:
    async with Node(discovery=[], store="memory:") as node:
        with pytest.raises(StoreError, match="the SQLite file of the hub cannot be read"):
            await anext(source_of(node).read())

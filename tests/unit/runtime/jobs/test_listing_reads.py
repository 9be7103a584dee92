"""A listing reads only those of a ledger's lists that can contribute to it."""

import asyncio
from typing import Any

import pytest

from ringcast import job
from ringcast.runtime.jobs.ledger.items import LedgerItems
from ringcast.runtime.jobs.ledger.keys import JobList
from ringcast.testing import cluster, simulated


@job(name="listing_reads.work", tries=1)
async def work(fails: bool) -> None:
    if fails:
        raise ValueError("as asked")


@pytest.mark.parametrize("outcomes", [["done", "failed"], ["failed", "done"]])
@simulated
async def test_older_and_unused_lists_are_not_read(outcomes: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    lists = {"done": JobList.DONE, "failed": JobList.FAILED}
    read: list[str] = []
    stored_range = LedgerItems.stored_range

    async def note_read(self: LedgerItems, prefix: str, *args: Any) -> Any:
        read.append(prefix)
        return await stored_range(self, prefix, *args)

    async with cluster(1, hosts=[__name__]) as c:
        for outcome in outcomes:
            await c.enqueue(work, outcome == "failed")
            await asyncio.sleep(1)
        monkeypatch.setattr(LedgerItems, "stored_range", note_read)

        newest_first = outcomes[::-1]
        for limit in (1, 2, None):
            read.clear()
            assert [run.status async for run in c.node(0).runs(work, limit=limit)] == newest_first[:limit]
            assert read == [lists[outcome] for outcome in newest_first[:limit]]

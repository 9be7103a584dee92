"""Large arguments, results and follow-ups take a bounded part of each read and write of their ledger."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import CodecError, NodeConfig, current_job, job
from ringcast.runtime.durable.access.node_store import NodeStore
from ringcast.runtime.jobs.ledger.keys import ledger_row
from ringcast.testing import cluster, simulated, wait_for_sent_work
from tests.simulation.jobs.operating import only_on, queue_node

LARGE = 300_000
BOUND = 2_000_000


@job(name="large.measure")
async def measure(data: bytes) -> int:
    return len(data)


@job(name="large.produce")
async def produce(result: int, follow_ups: int = 0, argument: int = 0) -> bytes:
    this = current_job()
    assert this is not None
    for _ in range(follow_ups):
        this.enqueue(measure, bytes(argument))
    return bytes(result)


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The bytes of each write to the ledger of `measure`."""
    sizes: list[int] = []
    original = NodeStore.write

    async def write(self: NodeStore, write: Any) -> Any:
        if write[0] == ledger_row(measure.name):
            sizes.append(sum(len(value or b"") for _, value in write.items))
        return await original(self, write)

    monkeypatch.setattr(NodeStore, "write", write)
    return sizes


@pytest.fixture
def read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The bytes of each range that is read from the ledger of `produce`."""
    sizes: list[int] = []
    original = NodeStore.items

    async def items(self: NodeStore, row: str, after: str, limit: int) -> list[tuple[str, bytes]]:
        page = await original(self, row, after, limit)
        if row == ledger_row(produce.name):
            sizes.append(sum(len(value) for _, value in page))
        return page

    monkeypatch.setattr(NodeStore, "items", items)
    return sizes


@simulated
async def test_a_burst_of_large_arguments_is_spread_over_writes_and_small_jobs_pass_it(written: list[int]) -> None:
    async with cluster(1) as c:
        await (await c.enqueue(measure, b"")).result()
        await c.degrade_store(delay=0.05)
        burst = [asyncio.ensure_future(c.enqueue(measure, bytes(LARGE))) for _ in range(60)]
        await asyncio.sleep(0.02)
        await c.enqueue(measure, b"small")
        assert not all(one.done() for one in burst)
        assert [await (await one).result() for one in burst] == [LARGE] * 60
    assert max(written) < BOUND


@simulated
async def test_the_delivery_of_a_follow_up_reads_no_results(read: list[int]) -> None:
    async with cluster(1) as c:
        for _ in range(5):
            await (await c.enqueue(produce, LARGE)).result()
        await c.enqueue(produce, 0, 1)
        await wait_for_sent_work(c)
        assert [run.status async for run in c.runs(measure)] == ["done"]
    assert max(read) < LARGE


@simulated
async def test_large_follow_ups_are_not_read_again_and_again(read: list[int]) -> None:
    async with cluster(1) as c:
        await c.enqueue(produce, 0, 60, LARGE)
        await wait_for_sent_work(c)
        assert [run.status async for run in c.runs(measure)] == ["done"] * 60
    assert sum(read) < 2 * 60 * LARGE
    assert max(read) < 2 * BOUND


@simulated
async def test_follow_ups_that_exceed_a_message_fail_their_job_and_stop_no_other() -> None:
    async with cluster(2, config=NodeConfig(max_message_bytes=BOUND)) as c:
        await (await c.enqueue(produce, 0)).result()
        other = next(node for node in c.running if node is not queue_node(c, produce))
        async with only_on(c, other), asyncio.timeout(60):
            too_large = await c.enqueue(produce, 0, 10, LARGE)
            await asyncio.sleep(1)
            assert await (await c.enqueue(produce, 1)).result() == bytes(1)
            with pytest.raises(CodecError, match="max_message_bytes"):
                await too_large.result()

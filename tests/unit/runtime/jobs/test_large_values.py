"""Large arguments, results and follow-ups take a bounded part of each read and write of their ledger."""

from __future__ import annotations

import asyncio
import random
from statistics import median
from typing import Any

import pytest

from ringcast import CodecError, NodeConfig, current_job, job
from ringcast.runtime.durable.access.node_store import NodeStore
from ringcast.runtime.jobs.ledger.items import PIECE_BYTES
from ringcast.runtime.jobs.ledger.keys import CALL, OUTCOME, ledger_row
from ringcast.testing import cluster, simulated, wait_for_sent_work
from tests.simulation.jobs.operating import only_on, queue_node

LARGE = 300_000
BOUND = 2_000_000
LARGE_WRITE = 0.05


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


@job(name="large.echo", concurrency=100)
async def echo(data: bytes, result: int = 0, emitted: int = 0) -> bytes:
    this = current_job()
    assert this is not None
    if emitted:
        this.emit(bytes(emitted))
    return bytes(result) or data


@pytest.fixture
def slow_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """A write takes a millisecond, and `LARGE_WRITE` for each large value."""
    original = NodeStore.write

    async def write(self: NodeStore, write: Any) -> Any:
        size = sum(len(value or b"") for _, value in write.items)
        await asyncio.sleep(0.001 + LARGE_WRITE * size / LARGE)
        return await original(self, write)

    monkeypatch.setattr(NodeStore, "write", write)


async def seconds_of_echo(c: Any, data: bytes, **sizes: int) -> float:
    began = asyncio.get_running_loop().time()
    result = await (await c.enqueue(echo, data, **sizes)).result()
    assert result == (bytes(sizes.get("result", 0)) or data)
    return asyncio.get_running_loop().time() - began


@pytest.mark.parametrize(
    ("data", "sizes"),
    [(bytes(LARGE), {"result": 1}), (b"", {"result": LARGE}), (b"", {"emitted": LARGE}), (bytes(LARGE), {})],
    ids=["arguments", "results", "items", "both"],
)
@pytest.mark.usefixtures("slow_disk")
@simulated
async def test_most_small_jobs_are_as_quick_beside_large_values_as_alone(data: bytes, sizes: dict[str, int]) -> None:
    async with cluster(1) as c:
        await seconds_of_echo(c, b"first")
        alone = await seconds_of_echo(c, b"small")
        large = asyncio.gather(*(seconds_of_echo(c, data, **sizes) for _ in range(30)))
        beside = []
        while not large.done():
            await asyncio.sleep(0.031)
            beside.append(await seconds_of_echo(c, b"small"))
        await large
    assert median(beside) < 2 * alone
    assert max(beside) < alone + 4 * LARGE_WRITE


@pytest.mark.usefixtures("slow_disk")
@simulated
async def test_large_values_do_not_rest_if_there_are_no_small_jobs() -> None:
    async with cluster(1) as c:
        seconds = await asyncio.gather(*(seconds_of_echo(c, bytes(LARGE)) for _ in range(30)))
    assert max(seconds) < 1.2 * 60 * LARGE_WRITE


@pytest.mark.parametrize("size", [1024, PIECE_BYTES - 50, PIECE_BYTES, 2 * PIECE_BYTES - 4, 300 * PIECE_BYTES])
@simulated
async def test_a_value_is_whole_and_leaves_no_piece_behind(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    stored: dict[str, bytes | None] = {}
    original = NodeStore.write

    async def write(self: NodeStore, write: Any) -> Any:
        if write[0] == ledger_row(echo.name):
            stored.update(write.items)
        return await original(self, write)

    monkeypatch.setattr(NodeStore, "write", write)
    async with cluster(1) as c:
        data = random.Random(size).randbytes(size)
        handle = await c.enqueue(echo, data)
        assert await handle.result() == data
        assert max(len(value or b"") for value in stored.values()) <= PIECE_BYTES
        assert await c.erase(c.ref(echo.actor_class, handle.id))
    assert {value for key, value in stored.items() if key.startswith((CALL, OUTCOME))} == {None}

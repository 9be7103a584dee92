"""Blocking code takes several items in one trip, but never waits for more than one of a live stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from ringcast import Actor
from ringcast.runtime.routing.batches import BATCH_BYTES, BATCH_ITEMS, BatchReader
from tests.unit.runtime.outside import outside


class Feed(Actor, expose=True):
    async def then_silence(self, count: int) -> AsyncIterator[int]:
        for number in range(count):
            yield number
        await asyncio.Event().wait()


async def then_an_error(count: int) -> AsyncIterator[int]:
    for number in range(count):
        yield number
    raise KeyError("broken")


async def test_a_live_stream_gives_what_has_arrived(tmp_path: Path) -> None:
    async with outside(tmp_path, remote=False) as out, out.client() as client:
        reader = BatchReader(client.ref(Feed, 1).then_silence(101), is_query=False)
        batches: list[list[int]] = []
        while sum(map(len, batches)) < 101:
            batches.append(await reader.next())
        await reader.aclose()
    assert [item for batch in batches for item in batch] == list(range(101))
    assert 1 < max(map(len, batches)) <= BATCH_ITEMS


async def test_a_query_is_read_ahead_and_its_error_comes_after_its_items() -> None:
    reader = BatchReader(then_an_error(BATCH_ITEMS + 1), is_query=True)
    assert await reader.next() == list(range(BATCH_ITEMS))
    assert await reader.next() == [BATCH_ITEMS]
    with pytest.raises(KeyError):
        await reader.next()
    assert await reader.next() == []


@dataclass
class Picture:
    pixels: object


LARGE = bytes(BATCH_BYTES)


@pytest.mark.parametrize(
    "large",
    [LARGE, LARGE.decode(), memoryview(LARGE), Picture(LARGE), {"pictures": [(1, Picture(LARGE))]}, [0] * 10_000],
    ids=lambda value: type(value).__name__,
)
async def test_a_large_item_ends_its_trip(large: object) -> None:
    small = Picture({"id": 1, "tags": ["a", None]})

    async def items() -> AsyncIterator[object]:
        for item in (small, small, large, large, small):
            yield item

    reader = BatchReader(items(), is_query=True)
    assert [len(await reader.next()) for _ in range(4)] == [3, 1, 1, 0]


async def test_any_other_iterator_is_not_read_ahead() -> None:
    reader = BatchReader(then_an_error(2), is_query=False)
    assert [await reader.next(), await reader.next()] == [[0], [1]]
    with pytest.raises(KeyError):
        await reader.next()

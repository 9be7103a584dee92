"""A dict reads small parts whole, and several at once. That saves requests, and never gives an outdated value."""

from __future__ import annotations

import asyncio
import contextlib
import random
from typing import Any

import pytest

from ringcast import Node, StoreError
from ringcast.runtime.shared.dicts.handles import _number_of
from ringcast.runtime.shared.dicts.parts import PARTS, READ_AHEAD_AT
from ringcast.runtime.shared.handle import key_text
from ringcast.testing import cluster, simulated
from tests.unit.runtime.troubles import Trouble, TroubledStore

KEYS_OF_ONE_PART = [key for key in range(1000) if _number_of(key_text(key)) == 0]


class SlowStore(TroubledStore):
    """Writes late and answers reads late, so that other calls arrive meanwhile."""

    def __init__(self) -> None:
        super().__init__()
        self.reads = 0
        self.at_once = 0
        self.most_at_once = 0

    async def _late(self, found: Any) -> Any:
        self.reads += 1
        self.at_once += 1
        self.most_at_once = max(self.most_at_once, self.at_once)
        await asyncio.sleep(0.01)
        self.at_once -= 1
        return found

    async def write(self, write: Any) -> Any:
        await asyncio.sleep(0.01)
        return await super().write(write)

    async def find_items(self, *args: Any) -> Any:
        return await self._late(await super().find_items(*args))

    async def items(self, *args: Any) -> Any:
        return await self._late(await super().items(*args))

    async def small_ranges(self, *args: Any) -> Any:
        return await self._late(await super().small_ranges(*args))


@pytest.mark.parametrize("size", [10, 10_000])
@simulated
async def test_a_small_part_is_read_whole_and_a_large_one_by_keys(size: int) -> None:
    store = SlowStore()

    async def story(node: Node) -> None:
        texts = node.dict("texts", str)
        for filler, vain_reads in [("a", 1), ("b", 0)]:
            values = {key: str(key).ljust(size, filler) for key in KEYS_OF_ONE_PART}
            await texts.set_many(values)
            store.reads = 0
            assert {key: await texts.get(key) for key in values} == values
            assert store.reads == (READ_AHEAD_AT if size == 10 else len(values) + vain_reads)

    async with cluster(1, store=store) as c:
        await c.node(0).run(story)


@pytest.mark.parametrize(("size", "most_at_once"), [(10, 16), (600_000, 1)])
@simulated
async def test_items_reads_only_small_parts_together(size: int, most_at_once: int) -> None:
    store = SlowStore()
    keys = {_number_of(key_text(key)): key for key in range(1000)}
    assert len(keys) == PARTS

    async def story(node: Node) -> None:
        blobs = node.dict("blobs", bytes)
        await blobs.set_many({key: bytes(size if number == 0 else 10) for number, key in keys.items()})
        store.most_at_once = 0
        assert sorted([key async for key, _ in blobs.items()]) == sorted(keys.values())
        assert store.most_at_once == most_at_once

    async with cluster(1, store=store) as c:
        await c.node(0).run(story)


@pytest.mark.parametrize("seed", range(10))
@simulated
async def test_reads_beside_writes_leave_no_outdated_value(seed: int) -> None:
    chance = random.Random(seed)
    store = SlowStore()

    async def story(node: Node) -> None:
        texts = node.dict("texts", str)
        model = dict.fromkeys(KEYS_OF_ONE_PART, "first")
        await texts.set_many(model)

        async def use(key: int) -> None:
            await asyncio.sleep(chance.uniform(0, 0.02))
            value = str(chance.random()) * chance.choice([1, 30])
            with contextlib.suppress(StoreError):
                match chance.randrange(5):
                    case 0:
                        await texts.set(key, value)
                        model[key] = value
                    case 1:
                        await texts.set_many({key: value})
                        model[key] = value
                    case 2:
                        await texts.discard(key)
                        model.pop(key, None)
                    case _:
                        await texts.get_many([key])

        for _ in range(3):
            store.troubles.extend([Trouble.REFUSED] * chance.randrange(2))
            await asyncio.gather(*map(use, KEYS_OF_ONE_PART))
            assert await texts.get_many(KEYS_OF_ONE_PART) == model
            assert {key: value async for key, value in texts.items()} == model

    async with cluster(1, store=store) as c:
        await c.node(0).run(story)

"""Input past a stated limit is refused before any work is done."""

from __future__ import annotations

import itertools

import pytest

from ringcast import Actor, Cron, DurableActor, Node, NodeConfig, StoreError, props, stored_dict, stored_list
from ringcast.runtime.durable.rows import row_items
from ringcast.testing import cluster, run, simulated


class Hand(Actor):
    async def wave(self) -> int:
        return 1


@simulated
async def test_too_many_handlers_or_actors_are_refused() -> None:
    async def story(node: Node) -> None:
        with pytest.raises(ValueError, match="at_once=1000001: it takes at most 1,000,000"):
            await node.queue("jobs", int).serve(print, at_once=1_000_001)
        for size in (100_001, (10**8, 10**9)):
            with pytest.raises(ValueError, match="at most 100,000"):
                await node.pool(props(Hand), size=size)
        assert await (await node.pool(props(Hand), size=(1, 10**9))).wave() == 1

    async with cluster(1) as c:
        await c.node(0).run(story)


def test_a_cron_pattern_has_a_limit() -> None:
    assert Cron("0 9 * * *".ljust(100_000)).next_after(0) == 9 * 3600
    with pytest.raises(TypeError, match="at most 100,000 characters") as raised:
        Cron("0," * 500_000 + "0 * * * *")
    assert len(str(raised.value)) < 200


class Archive(DurableActor[int]):
    pages = stored_list(bytes)
    index = stored_dict(int, bytes)

    async def extend(self, count: int | None) -> int:
        await self.pages.extend(itertools.islice(itertools.repeat(bytes(900)), count))
        return await self.pages.count()

    async def append(self, count: int) -> None:
        for _ in range(count):
            await self.pages.append(bytes(900))

    async def set(self, count: int, keys: int) -> int:
        for number in range(count):
            await self.index.set(number % keys, bytes(900))
        return await self.index.count()


def test_one_turn_adds_a_limited_number_of_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_items, "TURN_BYTES", 0)

    async def main() -> None:
        async with cluster(1, config=NodeConfig(max_state_bytes=1024)) as c:
            archive = c.ref(Archive, "a")
            for call in (lambda: archive.extend(None), lambda: archive.append(150), lambda: archive.set(150, 150)):
                with pytest.raises(StoreError, match="one turn may add 131,072 bytes"):
                    await call()
            assert [await archive.extend(100), await archive.extend(100)] == [100, 200]
            assert await archive.set(150, keys=2) == 2, "a value that was replaced does not count"

    run(main)

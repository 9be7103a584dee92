"""A `read_only` handler that changes a durable state gets an error, and the change is never saved."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import DurableActor, Every, Node, StoreError, handler, submit, testing
from ringcast.runtime.durable.rows.row_format import RowFormat
from ringcast.runtime.durable.turn.read_guard import CHECKED_BYTES

CHANGED = "is read_only, but changed self.state"


class Shelf(DurableActor[list[Any]], name="test.GuardedShelf"):
    async def on_start(self) -> None:
        await self.context.remind("dust", Every(1e6), self.add, "dust")

    async def add(self, item: object, seconds: float = 0) -> int:
        items = self.state
        if seconds:
            await asyncio.sleep(seconds)
        items.append(item)
        return len(self.state)

    async def add_later(self) -> None:
        self._task = asyncio.create_task(self.add("background", 0.05))

    @handler(read_only=True)
    async def join(self) -> None:
        await self._task

    @handler(read_only=True)
    async def look(self, how: str = "") -> int:
        if how == "later":
            await asyncio.sleep(0)
        if how:
            self.state.append(object() if how == "unstorable" else how)
        if how == "raises":
            raise KeyError(how)
        await asyncio.sleep(0)
        return len(self.state)

    @handler(read_only=True)
    async def watch(self, changes: bool) -> AsyncIterator[int]:
        yield len(self.state)
        await asyncio.sleep(1)
        if changes:
            self.state.clear()


@pytest.mark.parametrize("size", [1, CHECKED_BYTES])
async def test_only_the_handler_that_changed_the_state_fails(ringcast_node: Node, size: int) -> None:
    shelf = ringcast_node.ref(Shelf, "s")
    await shelf.add("x" * size)
    for how in ("now", "later", "unstorable"):
        guilty, innocent = await asyncio.gather(shelf.look(how), shelf.look(), return_exceptions=True)
        assert f"look on node {ringcast_node.id} {CHANGED}" in str(guilty)
        assert innocent == 1
    with pytest.raises(KeyError):
        await shelf.look("raises")
    assert await shelf.add("y") == 2


async def test_reads_do_not_encode_a_large_state_and_still_save_no_change(
    ringcast_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    shelf = ringcast_node.ref(Shelf, "s")
    await shelf.add("x" * CHECKED_BYTES)
    await shelf.look()
    with monkeypatch.context() as patch:
        patch.delattr(RowFormat, "pack")
        assert await shelf.look("unnoticed") == 2
    assert await shelf.add("y") == 2
    with pytest.raises(RuntimeError, match=CHANGED):
        await shelf.look("again")


@testing.simulated
async def test_a_stream_is_blamed_only_for_its_own_changes() -> None:
    async with testing.cluster(1, hosts=[__name__]) as nodes:
        shelf = nodes.ref(Shelf, "s")
        assert [await shelf.add(size) async for size in shelf.watch(False)] == [1]
        with pytest.raises(RuntimeError, match=CHANGED):
            _ = [size async for size in shelf.watch(True)]
        stream = shelf.watch(True)
        assert await anext(stream) == 1
        writing = submit(shelf.add, "slow", 2)
        with pytest.raises(RuntimeError, match=CHANGED):
            await anext(stream)
        with pytest.raises(StoreError, match="read_only handler watch changed"):
            await writing
        assert await shelf.add("y") == 2


@pytest.mark.parametrize("size", [1, CHECKED_BYTES])
async def test_reads_do_not_undo_the_change_of_a_background_task(ringcast_node: Node, size: int) -> None:
    shelf = ringcast_node.ref(Shelf, "s")
    await shelf.add("x" * size)
    await shelf.add_later()
    await shelf.join()
    assert [await shelf.look() for _ in range(3)] == [2, 2, 2]
    assert await shelf.add("y") == 3


async def test_a_stream_that_writes_gets_advice_that_a_durable_class_accepts() -> None:
    class Writing(DurableActor[list[int]], name="test.AdvisedWriting"):
        @handler(read_only=True)
        async def before(self) -> AsyncIterator[int]:
            self.state.append(1)
            yield 1

        @handler(background=True)
        async def after(self) -> AsyncIterator[list[int]]:
            async with self.context.turn():
                self.state.append(2)
            yield self.state

    async with Node(discovery=[], store="memory:") as node:
        with pytest.raises(RuntimeError, match=r"background=True.*context\.turn"):
            _ = [item async for item in node.ref(Writing, 0).before()]
        assert [state async for state in node.ref(Writing, 0).after()] == [[2]]

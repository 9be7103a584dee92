"""A rollback puts the saved content into the objects that the state had before the turn, each in its old place."""

from __future__ import annotations

import pytest

from ringcast import DurableActor, Node
from ringcast.runtime.stores import MemoryStore


class Shelf(DurableActor[dict[str, list[int]]], name="test.PartsShelf"):
    async def fill(self) -> None:
        self.state["row"] = [1]
        self.row = self.state["row"]

    async def swap_for_an_equal_row_and_fail(self) -> None:
        self.state["row"] = [1]
        raise ValueError("undone")

    async def is_connected(self) -> bool:
        return self.row is self.state["row"]


async def test_an_object_that_a_failed_turn_has_replaced_by_an_equal_one_gets_its_place_back() -> None:
    async with Node(discovery=[], hosts=[__name__], store=MemoryStore("parts")) as node:
        shelf = node.ref(Shelf, 0)
        await shelf.fill()
        with pytest.raises(ValueError, match="undone"):
            await shelf.swap_for_an_equal_row_and_fail()
        assert await shelf.is_connected()

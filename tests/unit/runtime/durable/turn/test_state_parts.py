"""A rollback puts the saved content into the objects that the state had before the turn, each in its old place."""

from __future__ import annotations

from typing import Any

import pytest

from ringcast import DurableActor, Node, register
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


class DottedDict(dict[str, Any]):
    """A dict whose keys can be read as attributes, with None for a missing one."""

    def __getattr__(self, name: str) -> Any:
        return self.get(name)


register(DottedDict, name="test.DottedDict", dump=dict, load=DottedDict)


class Settings(DurableActor[dict[str, Any]], name="test.PartsSettings"):
    async def fill(self) -> None:
        self.state["options"] = self.options = DottedDict(color="red")

    async def change_and_fail(self) -> None:
        self.options["color"] = "blue"
        raise ValueError("undone")

    async def color(self) -> str:
        return str(self.options.color)


async def test_a_dict_that_claims_to_have_every_attribute_is_rolled_back_in_place() -> None:
    async with Node(discovery=[], hosts=[__name__], store=MemoryStore("dotted")) as node:
        settings = node.ref(Settings, 0)
        await settings.fill()
        with pytest.raises(ValueError, match="undone"):
            await settings.change_and_fail()
        assert await settings.color() == "red"

"""The values of collections and shared dicts that are no records follow the same rule as those that are."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Node, StoreError
from ringcast.stores import MemoryStore
from ringcast.testing import simulated
from tests.unit.runtime.codec.test_field_history import as_0_12, lasting_store
from tests.unit.runtime.durable.deployments import deployed, undeploy
from tests.unit.runtime.durable.rows.test_changed_types import KEEPER

__all__ = ["undeploy"]

PLACES = "list", "dict", "shared"


def shop(of: str, value: str = "None", fields: str = "cents: int = 0") -> str:
    return f"""
from datetime import date, datetime
class Color(enum.StrEnum): RED = "red"
@dataclass
class Line: {fields}
Kept, VALUE, INITIAL = {of}, {value}, None
{KEEPER.replace("DurableActor[Kept]", "DurableActor[None]")}"""


async def write(store: MemoryStore, source: str) -> None:
    async with deployed(store, shop=source) as (node, code):
        for place in PLACES[:2]:
            await node.ref(code.Keeper, place).put()
        await node.dict("shared", code.Kept).set("k", code.VALUE)
        await asyncio.sleep(1)


async def read_from(node: Node, code: Any, place: str) -> str:
    try:
        if place == "shared":
            return repr(await node.dict("shared", code.Kept).get("k"))
        return str(await node.ref(code.Keeper, place).get())
    except StoreError as error:
        return f"refused: {error}"


async def read(store: MemoryStore, source: str, places: tuple[str, ...] = PLACES) -> list[str]:
    async with deployed(store, shop=source) as (node, code):
        found = [await read_from(node, code, place) for place in places]
        await asyncio.sleep(1)
        return found


REFUSED = {
    "a field in a list": (shop("list[Line]", "[Line(9)]"), shop("list[Line]", fields="cents: str = ''")),
    "a field in a tuple": (shop("tuple[Line]", "(Line(9),)"), shop("tuple[Line]", fields="cents: str = ''")),
    "a field in a dict": (shop("dict[int, Line]", "{1: Line(9)}"), shop("dict[int, Line]", fields="cents: str = ''")),
    "items": (shop("list[str]", "['token']"), shop("list[int]")),
    "values": (shop("dict[str, str]", "{'a': 'token'}"), shop("dict[str, int]")),
    "a subclass": (shop("datetime", "datetime.max"), shop("date")),
}
LOADED = {
    "converted items": (shop("list[str]", "['red']"), shop("list[Color]"), "[<Color.RED: 'red'>]"),
    "a converted list": (shop("list[int]", "[1]"), shop("tuple[int, ...]"), "(1,)"),
    "a converted scalar": (shop("str", "'red'"), shop("Color"), "<Color.RED: 'red'>"),
    "inexact": (shop("list[int]", "['a']"), shop("list[int]"), "['a']"),
    "inexact, and widened": (shop("list[int]", "['a']"), shop("list[int] | None"), "['a']"),
    "inexact, and a field is added": (
        shop("list[Line]", "[Line(1.5)]"),
        shop("list[Line]", fields="cents: int = 0; note: str = ''"),
        "[Line(cents=1.5, note='')]",
    ),
    "a renamed class": (shop("list[Line]", "[Line(9)]"), shop("list[Line]").replace("Line", "Item"), "[Item(cents=9)]"),
}


@pytest.mark.parametrize("change", REFUSED)
@pytest.mark.parametrize("has_history", [True, False])
@simulated
async def test_a_value_of_a_changed_type_is_refused(change: str, *, has_history: bool) -> None:
    old, new = REFUSED[change]
    store = lasting_store() if has_history else MemoryStore("shop")
    await write(store, old)
    for error in await read(store, new):
        assert "its type has changed" in error
        assert "To start anew" in error
        assert "token" not in error


@pytest.mark.parametrize("change", LOADED)
@simulated
async def test_any_other_loads(change: str) -> None:
    old, new, expected = LOADED[change]
    store = lasting_store()
    await write(store, old)
    assert await read(store, new) == [expected] * len(PLACES)


@pytest.mark.parametrize("change", REFUSED)
@simulated
async def test_a_value_of_0_12_has_the_first_types_of_the_history(change: str) -> None:
    old, new = REFUSED[change]
    store = lasting_store()
    with as_0_12(store):
        await write(store, old)
    assert "refused" not in str(await read(store, old))
    places = PLACES if change.startswith("a field") else PLACES[:2]  # A shared dict has no single annotation.
    assert all("its type has changed" in error for error in await read(store, new, places))


@simulated
async def test_an_inexact_value_of_0_12_loads_while_other_types_change() -> None:
    store = lasting_store()
    with as_0_12(store):
        await write(store, shop("list[Line]", "[Line(1.5)]", "cents: int = 0; count: int = 0"))
    for count in ("int", "float"):
        found = await read(store, shop("list[Line]", fields=f"cents: int = 0; count: {count} = 0"))
        assert found == ["[Line(cents=1.5, count=0)]"] * len(PLACES)


@simulated
async def test_code_that_leaves_the_items_of_a_shared_dict_open_changes_no_type() -> None:
    async with deployed(lasting_store(), shop="") as (node, _):
        for of in (list, object):
            await node.dict("shared", of).set("k", ["inexact"])
            await asyncio.sleep(1)
            assert await node.dict("shared", list[int]).get("k") == ["inexact"]

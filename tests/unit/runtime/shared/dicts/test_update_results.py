"""What the function of `update` gets, and what becomes of a result that could be meant in two ways."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, cast

import pytest

from ringcast import Dict, Node
from tests.unit.runtime.shared.one_node import on_one_node

Room = dict[str, Any]
Function = Callable[[Any], Any]

ROOM = {"title": "lobby", "guests": {"ann": {"seat": 1}}}


async def check_refused(values: Dict[str, Any], value: object, fn: Function) -> None:
    await values.set("k", value)
    with pytest.raises(TypeError, match=r"nothing was stored.*transform.*mutate"):
        await values.update("k", fn)
    assert await values.get("k") == value


@on_one_node
async def test_a_result_that_may_only_have_been_looked_up_is_refused(node: Node) -> None:
    lookups: list[Function] = [
        lambda room: room["guests"],
        lambda room: room["guests"]["ann"],
        lambda room: room.pop("absent", {}),
        lambda room: room.get("absent", {"title": "none"}),
        lambda room: room["guests"].pop("bob", {}),
        lambda room: room["guests"].get("bob", {"title": "none", "seat": 0}),
        lambda room: dict[str, Any].get(room, "absent", {}),
    ]
    for rooms in (node.dict("typed", dict), node.dict("untyped"), node.cache("cached", dict)):
        for lookup in lookups:
            await check_refused(rooms, ROOM, lookup)
    await check_refused(node.dict("trees", dict), {"in": {"in": {"in": None}}}, lambda tree: tree["in"]["in"])
    await check_refused(node.dict("mixed", dict[str, int] | int), {"ann": 1}, lambda room: room.get("bob", 7))
    await check_refused(node.dict("lists", list), [[1]], lambda rows: rows[0])
    await check_refused(node.dict("lists", list), [{"tags": [1]}], lambda rows: rows[0]["tags"])


@on_one_node
async def test_the_default_of_a_lookup_does_not_become_the_first_value(node: Node) -> None:
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    lookups: list[Function] = [lambda room: room.get("bob", {"seat": 0}), lambda room: room.pop("bob", {"seat": 0})]
    for lookup in lookups:
        with pytest.raises(TypeError, match="nothing was stored"):
            await rooms.update("k", lookup)
    assert not await rooms.contains("k")


@on_one_node
async def test_a_number_that_the_dict_cannot_hold_is_refused(node: Node) -> None:
    prices: Dict[str, Any] = node.dict("prices", int)
    await check_refused(prices, 10, lambda cents: cents * 1.5)
    assert await prices.update("k", lambda cents: round(cents * 1.5)) == await prices.get("k") == 15
    assert await prices.mutate("k", lambda cents: cents / 2) == 7.5


@on_one_node
async def test_a_result_that_continues_the_value_is_stored(node: Node) -> None:
    hits: Dict[str, Any] = node.dict("hits", dict)
    changes: list[Function] = [
        lambda d: d | {"shop": 1},
        lambda d: {**d, "home": d.get("home", 0) + 1},
        lambda d: {**d, "before": d},
        lambda d: d.fromkeys(d, 0),
        lambda d: type(d)(d, shop=1),
        lambda d: {name: count for name, count in d.items() if name != "cart"},
        lambda d: d.update(shop=1) or d,
    ]
    for start in ({}, {"home": 3, "cart": 2}):
        for change in changes:
            await hits.set("k", start)
            assert await hits.update("k", change) == await hits.get("k") == change(dict(start))


@on_one_node
async def test_a_result_of_another_type_is_only_returned(node: Node) -> None:
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", ROOM)
    assert await rooms.update("k", lambda room: (type(room) is dict, room.get("title"))) == (True, "lobby")
    assert await rooms.update("k", lambda room: room["guests"].pop("bob", None)) is None
    assert await rooms.get("k") == ROOM


@on_one_node
async def test_libraries_take_an_empty_value_for_a_dict(node: Node) -> None:
    def look(room: Room) -> Any:
        kind: Any = type(room)
        return {dict: "by table"}[kind], kind.__name__, repr(room), type(copy.deepcopy(room)) is dict

    rooms: Dict[str, Any] = node.dict("rooms", dict)
    assert await rooms.update("k", look) == ("by table", "dict", "{}", True)


def merged_by_type(old: Any, patch: Any) -> Any:
    if type(old) is not dict or type(patch) is not dict:
        return copy.deepcopy(patch)
    before, changes = cast("Room", old), cast("Room", patch)
    return before | {name: merged_by_type(before.get(name), changes[name]) for name in changes}


def merged_by_class(old: Any, patch: Any) -> Any:
    if old.__class__ is not dict or patch.__class__ is not dict:
        return copy.deepcopy(patch)
    return {**old, **{name: merged_by_class(old.get(name, {}), patch[name]) for name in patch}}


def merged_if_alike(old: Any, patch: Any) -> Any:
    if type(old) is not type(patch) or not isinstance(patch, Mapping):
        return copy.deepcopy(patch)
    return {**old, **{name: merged_if_alike(old[name], patch[name]) for name in cast("Room", patch)}}


SETTINGS = {"plan": "pro", "mail": {"weekly": True, "daily": True}}
PATCH = {"mail": {"daily": False}}
PATCHED = {"plan": "pro", "mail": {"weekly": True, "daily": False}}


@on_one_node
async def test_a_merge_that_tests_the_exact_type_keeps_the_value(node: Node) -> None:
    settings: Dict[str, Any] = node.dict("settings", dict)
    for merge in (merged_by_type, merged_by_class, merged_if_alike):
        for start, merged in ((SETTINGS, PATCHED), (Room(), PATCH)):
            await settings.set("k", start)
            await settings.update("k", partial(merge, patch=PATCH))
            assert await settings.get("k") == merged


def profile_of(room: Room, name: str) -> Room:
    return room.get(name, {"title": "none", "guests": {}})


@on_one_node
async def test_a_default_that_has_all_the_keys_of_the_value_is_refused(node: Node) -> None:
    lookups: list[Function] = [
        lambda room: room.get("bob", {"title": "none", "guests": {}}),
        lambda room: room["guests"].pop("bob", {"title": "none", "guests": {}}),
        lambda room: profile_of(room, "bob"),
        lambda room: profile_of(room["guests"], "bob"),
        partial(profile_of, name="bob"),
    ]
    for lookup in lookups:
        await check_refused(node.dict("rooms", dict), ROOM, lookup)
    await check_refused(node.dict("points", dict), {"x": 1}, lambda point: point.get("origin", {"x": 0}))
    await check_refused(node.dict("lists", list), [{"name": "ann"}], lambda rows: rows[0].get("tags", []))


@on_one_node
async def test_a_function_that_calls_no_other_code_may_return_any_new_value(node: Node) -> None:
    hits: Dict[str, Any] = node.dict("hits", dict)
    changes: list[Function] = [
        lambda d: {},
        lambda d: {name: count for name, count in d.items() if count > 5},
        lambda d: {"home": d["home"] + 1},
        lambda d: {"home": d.get("home", 0) + 1},
        lambda d: {"before": d, "total": d.get("home")},
    ]
    for change in changes:
        await hits.set("k", {"home": 3})
        assert await hits.update("k", change) == await hits.get("k") == change({"home": 3})


@on_one_node
async def test_a_nested_item_that_is_removed_is_returned(node: Node) -> None:
    rooms: Dict[str, Any] = node.dict("rooms", dict)
    await rooms.set("k", ROOM)
    guest = await rooms.update("k", lambda room: room["guests"].pop("ann", {}))
    assert (guest, type(guest)) == ({"seat": 1}, dict)
    assert await rooms.get("k") == {"title": "lobby", "guests": {}}


@on_one_node
async def test_a_merge_that_is_called_beside_a_lookup_gets_plain_dicts(node: Node) -> None:
    settings: Dict[str, Any] = node.dict("settings", dict)
    await settings.set("k", SETTINGS)
    await settings.update("k", lambda old: old | {"mail": merged_by_type(old.get("mail"), {"daily": False})})
    assert await settings.get("k") == PATCHED
    await settings.set("k", SETTINGS)
    await settings.update(
        "k", lambda old, how: old | {"mail": how[0](old.get("mail"), {"daily": False})}, [merged_by_type]
    )
    assert await settings.get("k") == PATCHED
